// Command report runs go test -json for the Makefile, keeps the events in a file, and prints what
// a person needs of them.
//
//	report run FILE COMMAND [ARGUMENT…]
//	report queue [FLAG…] SUITE…
//	report measure PROGRAM [ARGUMENT…]
//	report summary FILE…
//	report totals FILE…
//	report changed COMMIT
//	report versions
//
// run prints one line for each package and the whole output of each failed test, as they come,
// and ends with the command's exit code. queue does the same for the suites of package queue, with
// a line for each job. measure is for go test -exec, and adds the processor time
// to a package's line. summary prints the ten slowest tests, the tests that were skipped with a
// reason that begins with "NOT RUN", those that failed, and how many have passed, failed and been
// skipped. totals prints only the last two. changed prints the files that differ from a commit. versions prints
// the versions of Go and of the PostgreSQL that the tests would start.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
)

func main() {
	var err error
	switch args := os.Args[1:]; {
	case len(args) >= 3 && args[0] == "run":
		err = run(os.Stdout, args[1], args[2:])
	case len(args) >= 2 && args[0] == "queue":
		err = runQueue(os.Stdout, args[1:])
	case len(args) >= 2 && args[0] == "measure":
		err = measure(os.Stdout, args[1:])
	case len(args) >= 2 && (args[0] == "summary" || args[0] == "totals"):
		err = summarize(os.Stdout, args[1:], args[0] == "summary")
	case len(args) == 2 && args[0] == "changed":
		err = printChanged(os.Stdout, args[1])
	case len(args) == 1 && args[0] == "versions":
		err = printVersions(os.Stdout)
	default:
		fmt.Fprintln(os.Stderr, "usage: report run FILE COMMAND [ARGUMENT…]\n       report queue [FLAG…] SUITE…\n       report measure PROGRAM [ARGUMENT…]\n       report summary|totals FILE…\n       report changed COMMIT\n       report versions")
		os.Exit(2)
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() > 0 {
		os.Exit(exit.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

// run runs a command that prints the events of go test, and copies them to the file at path.
func run(out io.Writer, path string, command []string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		return errors.Join(err, file.Close())
	}
	// The terminal interrupts the command too, whose last events are still to be printed.
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, syscall.SIGINT, syscall.SIGQUIT)
	defer signal.Stop(interrupts)
	if err := cmd.Start(); err != nil {
		return errors.Join(err, file.Close())
	}
	printErr := printProgress(out, io.TeeReader(events, file))
	_ = events.Close() // After an error nothing reads the pipe, and the command must not wait for that.
	return errors.Join(printErr, cmd.Wait(), file.Close())
}
