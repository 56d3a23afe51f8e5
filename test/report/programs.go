package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"

	"quorate/test/suite"
)

// programs builds each test program of a run once. Clusters leave their processors idle much of the time, so the programs of
// later jobs are built meanwhile, at the lowest priority.
type programs struct {
	inOrder []*program
	byKey   map[programKey]*program
}

type programKey struct {
	folder string
	race   bool
}

type program struct {
	programKey
	file   string
	wanted chan struct{} // wanted is closed when the first job needs the program.
	want   sync.Once

	mu    sync.Mutex // mu is held during a build.
	built bool
	users int // users counts the jobs that have not ended.
}

// newPrograms plans the programs of the jobs, in a directory that the caller removes.
func newPrograms(dir string, jobs []suite.Job) *programs {
	all := &programs{byKey: map[programKey]*program{}}
	for _, job := range jobs {
		if job.Command != nil {
			continue
		}
		key := programKey{job.Folder, job.Race}
		if all.byKey[key] == nil {
			file := filepath.Join(dir, strconv.Itoa(len(all.inOrder)), filepath.Base(job.Folder)+".test")
			all.byKey[key] = &program{programKey: key, file: file, wanted: make(chan struct{})}
			all.inOrder = append(all.inOrder, all.byKey[key])
		}
		all.byKey[key].users++
	}
	return all
}

// get returns a job's program, and the function to call when the job has ended. If the program is not ready, the job's lane
// builds it, because a build of the lowest priority may take for ever on a busy machine.
func (all *programs) get(lane suite.Lane, job suite.Job) (file string, done func(), err error) {
	p := all.byKey[programKey{job.Folder, job.Race}]
	p.want.Do(func() { close(p.wanted) })
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.built {
		if out, err := p.command(context.Background(), lane.Pin()).CombinedOutput(); err != nil {
			return "", nil, fmt.Errorf("go test -c: %v\n%s", err, out)
		}
		p.built = true
	}
	return p.file, p.release, nil
}

// release removes the program after its last job, because all programs together take gigabytes.
func (p *program) release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.users--; p.users == 0 {
		_ = os.Remove(p.file) // The whole directory is removed at the end.
	}
}

// buildAhead builds the programs that no job needs yet, until ctx ends.
func (all *programs) buildAhead(ctx context.Context) {
	for _, p := range all.inOrder {
		select {
		case <-ctx.Done():
			return
		case <-p.wanted:
		default:
			p.buildInIdleTime(ctx)
		}
	}
}

// lowestPriority runs a command at the lowest priority. Linux may divide the processors between sessions first, so the command
// needs a session of its own, and lowers the priority of that session too.
var lowestPriority = []string{"sh", "-c", `echo 19 2>/dev/null >/proc/self/autogroup; exec nice -n 19 "$@"`, "sh"}

func (p *program) buildInIdleTime(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-p.wanted:
			cancel()
		case <-ctx.Done():
		}
	}()
	p.mu.Lock()
	defer p.mu.Unlock()
	cmd := p.command(ctx, lowestPriority)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	p.built = p.built || cmd.Run() == nil // After an error the job builds the program again, and reports the error.
}

// command builds the program in its own folder, which may belong to another module. make lint runs vet, and stack traces need
// no symbol table.
func (p *program) command(ctx context.Context, prefix []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, prefix[0], prefix[1:]...)
	cmd.Args = append(cmd.Args, "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-race="+strconv.FormatBool(p.race), "-o", p.file)
	// A build that is killed leaves its temporary files behind.
	cmd.Dir, cmd.Env = p.folder, append(os.Environ(), "GOTMPDIR="+filepath.Dir(filepath.Dir(p.file)))
	return cmd
}
