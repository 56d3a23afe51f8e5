// Command report runs tests for the Makefile, keeps the events of go test in files, and prints what a person needs of them.
//
//	report suites [FLAG…] NAME…
//	report run FILE COMMAND [ARGUMENT…]
//	report summary FILE…
//	report totals FILE…
//	report versions
//
// suites runs plans of package suite, and prints a line for each job and the whole output of each failed test. run does the
// same for one command that prints events, and ends with the command's exit code. summary prints the ten slowest tests, the
// tests that were skipped with a reason that begins with "NOT RUN", the failed tests, and how many have passed, failed and been
// skipped. totals prints only the last two. versions prints the versions of Go and of the PostgreSQL that the tests would start.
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
	case len(args) >= 1 && args[0] == "suites":
		err = runSuites(os.Stdout, args[1:])
	case len(args) >= 1 && (args[0] == "summary" || args[0] == "totals"):
		err = summarize(os.Stdout, args[1:], args[0] == "summary")
	case len(args) == 1 && args[0] == "versions":
		err = printVersions(os.Stdout)
	default:
		fmt.Fprintln(os.Stderr, "usage: report suites [FLAG…] NAME… | run FILE COMMAND [ARGUMENT…] | summary FILE… | totals FILE… | versions")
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
