package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// ticksPerSecond is the unit of the times in /proc/PID/stat, which Linux fixes for all programs.
const ticksPerSecond = 100

// numberAfter returns the number that follows a label in a file of /proc.
func numberAfter(file, label string) (n float64, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	_, after, _ := strings.Cut(string(text), label)
	if _, err := fmt.Sscan(after, &n); err != nil {
		return 0, fmt.Errorf("read %q in %s: %w", label, file, err)
	}
	return n, nil
}

// threadsOf returns for how many seconds the threads of a process have run, and how often they have gone to sleep.
func threadsOf(pid int) (seconds, sleeps float64, err error) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
	for _, thread := range threads {
		nanoseconds, ranErr := numberAfter(thread+"/schedstat", "")
		switches, sleptErr := numberAfter(thread+"/status", "\nvoluntary_ctxt_switches:")
		seconds, sleeps, err = seconds+nanoseconds/1e9, sleeps+switches, errors.Join(err, ranErr, sleptErr)
	}
	return seconds, sleeps, err
}

// statOf returns the fields of /proc/PID/stat that follow the name of the program.
func statOf(pid int) ([]string, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, after, _ := strings.Cut(string(text), ") ")
	return strings.Fields(after), err
}

// serverSeconds returns for how long all processes of a server have run, also those that have ended, except for
// the backend that identifies the server.
func serverSeconds(backend int) (float64, error) {
	const parent, endedUser, endedSystem = 1, 13, 14 // fields of statOf
	stat, err := statOf(backend)
	if err != nil {
		return 0, err
	}
	postmaster, _ := strconv.Atoi(stat[parent])
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", postmaster))
	if err != nil {
		return 0, err
	}
	seconds, _, err := threadsOf(postmaster)
	if err != nil {
		return 0, err
	}
	for child := range strings.FieldsSeq(string(children)) {
		if pid, _ := strconv.Atoi(child); pid != backend {
			ran, _, _ := threadsOf(pid) // if it has just ended, the postmaster has its time
			seconds += ran
		}
	}
	if stat, err = statOf(postmaster); err != nil {
		return 0, err
	}
	for _, field := range []int{endedUser, endedSystem} {
		ticks, _ := strconv.ParseFloat(stat[field], 64)
		seconds += ticks / ticksPerSecond
	}
	return seconds, nil
}
