package cluster

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// codeOf returns the blocks of code in a language that a page of the manual has.
func codeOf(t *testing.T, page, language string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```$").FindAllSubmatch(text, -1) {
		blocks = append(blocks, string(m[1]))
	}
	return blocks
}

// shell is the bash of an operator who follows a page. It ends at the first command that fails.
type shell struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Scanner
}

func startShell(t *testing.T, env ...string) *shell {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	cmd := exec.CommandContext(ctx, "bash", "-e", "-o", "pipefail")
	cmd.Dir, cmd.Env, cmd.SysProcAttr = t.TempDir(), append(os.Environ(), env...), &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if cmd.Stderr = cmd.Stdout; err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait() // it was killed
	})
	return &shell{t, in, bufio.NewScanner(out)}
}

// run returns what the commands print.
func (s *shell) run(commands string) string {
	s.t.Helper()
	const end = "-- the commands have ended"
	var printed strings.Builder
	_, err := fmt.Fprintf(s.in, "{\n%s\n} </dev/null\necho '%s'\n", commands, end)
	for err == nil && s.out.Scan() {
		if s.out.Text() == end {
			return printed.String()
		}
		printed.WriteString(s.out.Text() + "\n")
	}
	s.t.Fatalf("these commands fail:\n%s\n%s", commands, &printed)
	return ""
}
