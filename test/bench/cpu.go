package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox/postgres"
)

// cpu is the processor time that the parts of a contender have used so far.
type cpu map[string]time.Duration

// The parts.
const (
	pgbenchClients  = "clients"
	leaderServer    = "leader's server"
	leaderSidecar   = "leader's sidecar"
	leaderBouncer   = "PgBouncer"
	followerServer  = "followers' servers"
	followerSidecar = "followers' sidecars"
	relays          = "relays"
)

var cpuParts = []string{pgbenchClients, leaderServer, leaderSidecar, leaderBouncer, followerServer, followerSidecar, relays}

// perCommit says how much each part has used for a commit.
func (c cpu) perCommit(commits int) string {
	var told []string
	for _, part := range cpuParts {
		if used := c.micros(commits, part); used > 0 {
			told = append(told, fmt.Sprintf("%s %.0f", part, used))
		}
	}
	return fmt.Sprintf("%.0f µs (%s)", c.micros(commits, cpuParts...), strings.Join(told, ", "))
}

// micros returns the microseconds that some parts together have used for a commit.
func (c cpu) micros(commits int, parts ...string) float64 {
	var sum time.Duration
	for _, part := range parts {
		sum += c[part]
	}
	return float64(sum.Microseconds()) / float64(max(commits, 1))
}

// processes are those of a contender's parts; of servers the first, which starts the others.
type processes map[string][]int

func (p processes) cpu() cpu {
	used := cpu{relays: ownTime()}
	for part, pids := range p {
		for _, pid := range pids {
			used[part] += cpuTime(pid)
		}
	}
	return used
}

func (c *quorateCluster) processes(ctx context.Context) processes {
	p := processes{}
	for _, r := range c.regions(ctx) {
		server, sidecar := followerServer, followerSidecar
		if r.Region == c.leads {
			server, sidecar = leaderServer, leaderSidecar
		}
		p[server], p[sidecar] = append(p[server], r.PostgresPID), append(p[sidecar], r.SidecarPID)
	}
	return p
}

func (q *quorumCommit) processes(context.Context) processes {
	p := processes{}
	for i, s := range q.servers() {
		part := followerServer
		if i == 0 {
			part = leaderServer
		}
		if pid, ok := s.Running(); ok {
			p[part] = append(p[part], pid)
		}
	}
	return p
}

// idle measures how much CPU each contender uses while no client writes, because that
// slows the other's turns.
func (b *bench) idle(ctx context.Context, place string, both []contender) error {
	for _, each := range both {
		if err := each.settle(ctx); err != nil {
			return err
		}
	}
	const span = 2 * time.Second
	var before []cpu
	for _, each := range both {
		before = append(before, each.processes(ctx).cpu())
	}
	sleep(ctx, span)
	var told []string
	for i, each := range both {
		after := each.processes(ctx).cpu()
		var used time.Duration
		for part, t := range after {
			if part != relays { // of both together
				used += t - before[i][part]
			}
		}
		told = append(told, fmt.Sprintf("%s %.1f %%", each.name(), 100*used.Seconds()/span.Seconds()))
	}
	b.report.note("%s: of one CPU, used while no client writes: %s", place, strings.Join(told, ", "))
	return ctx.Err()
}

// cpuTime sums the processor time of a process and of its running and ended children.
func cpuTime(pid int) time.Duration {
	used := runningTime(pid) + endedTime(pid)
	for _, child := range postgres.Children(pid) {
		used += runningTime(child)
	}
	return used
}

// runningTime returns the processor time of a process; 0 if it has ended. /proc counts in
// hundredths of a second, too coarse for a short turn of many processes.
func runningTime(pid int) time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|2), &t); err != nil { // clock_getcpuclockid(3)
		return 0
	}
	return time.Duration(t.Nano())
}

// endedTime returns the processor time of the children that a process has waited for.
func endedTime(pid int) time.Duration {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0 // ended meanwhile
	}
	stat := string(b)
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:]) // the name may hold spaces
	user, _ := strconv.Atoi(fields[13])
	system, _ := strconv.Atoi(fields[14])
	return time.Duration(user+system) * 10 * time.Millisecond // the kernel's USER_HZ is 100 on every platform of Go
}

// ownTime returns the processor time of this process without its children, which is
// that of the relays.
func ownTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
