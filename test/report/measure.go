package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
)

// processorLine is what measure adds to the output of a package's tests.
const processorLine = "processor time: %f s\n"

// measure runs a test program, and prints the processor time of it and of all the processes that it has waited for. So the
// time includes servers and sidecars, but not the backends of a server that was killed.
func measure(out io.Writer, command []string) error {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdout, cmd.Stderr = out, os.Stderr
	// If go test ends this process, the program prints its stacks and ends too.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	interrupts := make(chan os.Signal, 1) // The terminal interrupts the program itself.
	signal.Notify(interrupts, syscall.SIGINT)
	defer signal.Stop(interrupts)
	err := cmd.Run()
	if state := cmd.ProcessState; state != nil {
		fmt.Fprintf(out, processorLine, (state.UserTime() + state.SystemTime()).Seconds())
	}
	return err
}

// processorSeconds reads the line that measure prints.
func processorSeconds(line string) (seconds float64, ok bool) {
	_, err := fmt.Sscanf(line, processorLine, &seconds)
	return seconds, err == nil
}
