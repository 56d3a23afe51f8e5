package runner

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
)

// BenchmarkStart reports how long a sidecar takes for each GiB of log, from the
// page cache, until its groups can be stepped, and how much processor time.
func BenchmarkStart(b *testing.B) {
	for _, size := range []int{128, 1024} {
		b.Run(fmt.Sprintf("bytes=%d", size), func(b *testing.B) {
			cfg := slotlog.Config{Dir: b.TempDir()}
			l, _, err := slotlog.Open(cfg)
			if err != nil {
				b.Fatal(err)
			}
			m := paxosgroup.Membership{NextID: 2, Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}}}
			l.Append(1, []paxosgroup.Record{{Kind: paxosgroup.RecordBase, Base: &paxosgroup.Base{Membership: m}}}, func(error) {})
			term := paxosgroup.Ballot{Counter: 1, Replica: 1}
			payload := []byte(strings.Repeat("x", size))
			flushed := make(chan error)
			const together = 256
			for s := paxosgroup.Slot(1); s < paxosgroup.Slot(200<<20/(size+100)); {
				records := []paxosgroup.Record{{Kind: paxosgroup.RecordChosen, Slot: s - 1}}
				for range together {
					e := paxosgroup.Entry{Kind: paxosgroup.KindData, Term: term, Number: uint64(s - 1), Region: "r1", Incarnation: 1, Payload: payload}
					if s == 1 {
						e = paxosgroup.Entry{Kind: paxosgroup.KindOpening, Term: term, Region: "r1", Incarnation: 1}
					}
					records = append(records, paxosgroup.Record{Kind: paxosgroup.RecordAccept, Slot: s, Ballot: term, Entry: e})
					s++
				}
				l.Append(1, records, func(err error) { flushed <- err })
				if err := <-flushed; err != nil {
					b.Fatal(err)
				}
			}
			if err := l.Close(); err != nil {
				b.Fatal(err)
			}
			gib := float64(l.Stats().Bytes) / (1 << 30)
			var before, after syscall.Rusage
			if err := syscall.Getrusage(syscall.RUSAGE_SELF, &before); err != nil {
				b.Fatal(err)
			}
			for b.Loop() {
				l, restored, err := slotlog.Open(cfg)
				if err != nil {
					b.Fatal(err)
				}
				_, err = New(Config{Log: l, Restored: restored, Transport: noTransport{}, Groups: []GroupConfig{{Core: paxosgroup.Config{Group: 1, ID: 1, Region: "r1", Seed: 1}}}})
				if err != nil {
					b.Fatal(err)
				}
				if err := l.Close(); err != nil {
					b.Fatal(err)
				}
			}
			if err := syscall.Getrusage(syscall.RUSAGE_SELF, &after); err != nil {
				b.Fatal(err)
			}
			processor := time.Duration(after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano())
			b.ReportMetric(b.Elapsed().Seconds()/float64(b.N)/gib, "s/GiB")
			b.ReportMetric(processor.Seconds()/float64(b.N)/gib, "cpu-s/GiB")
		})
	}
}
