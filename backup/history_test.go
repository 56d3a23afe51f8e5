package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"quorate/backup/store"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/credentials"
)

// timeline is a log of main from slot 1 on.
type timeline []paxosgroup.Delivered

// timelineOf returns 30 slots. Those after shared have commits of another time, and are the same otherwise.
func timelineOf(shared paxosgroup.Slot) timeline {
	all := runOf(MainGroup, 0, 30).Entries
	for i := int(shared); i < len(all); i++ {
		p := must(entry.Decode(all[i].Entry.Payload))
		p.Header.CommitTime = p.Header.CommitTime.Add(time.Microsecond)
		all[i].Entry.Payload = p.Append(nil)
	}
	return all
}

func (f *fixture) logOf(line timeline, after, last paxosgroup.Slot) LogObject {
	f.clock = f.clock.Add(time.Second)
	run := Run{Group: MainGroup, Shard: "main", Base: baseAt(after), Follows: Link{}.Extended(line[:after]), Entries: line[after:last]}
	return must(f.WriteLog(f.t.Context(), r1, f.clock, []Run{run}))
}

func (f *fixture) imageOf(line timeline, slot paxosgroup.Slot) Image {
	read := func(from paxosgroup.Slot, _ int) ([]paxosgroup.Delivered, error) { return line[from-1 : from], nil }
	return must(f.WriteImage(f.t.Context(), r1, &source{slot: slot}, map[paxosgroup.GroupID]GroupLog{MainGroup: read}))
}

func TestLinkDoesNotDependOnThePieces(t *testing.T) {
	line := timelineOf(30)
	for last := range line {
		want := Link{}.Extended(line[:last])
		for cut := range last {
			if got := (Link{}).Extended(line[:cut]).Extended(line[cut:last]); got != want {
				t.Fatalf("at slot %d, by way of %d: %v, want %v", last, cut, got, want)
			}
		}
	}
}

// Slots 14 and 21 are void, and so the same in both histories.
func TestTwoHistoriesAreNeverMixed(t *testing.T) {
	ours, theirs := timelineOf(30), timelineOf(10)
	for name, tc := range map[string]struct {
		write   func(*fixture) Image
		reaches paxosgroup.Slot
	}{
		"one history, with overlap": {func(f *fixture) Image { f.logOf(ours, 10, 15); f.logOf(ours, 12, 30); return f.imageOf(ours, 14) }, 30},
		"one continues the other":   {func(f *fixture) Image { f.logOf(ours, 10, 14); f.logOf(theirs, 14, 30); return f.imageOf(ours, 5) }, 10},
		"side by side": {func(f *fixture) Image {
			f.logOf(theirs, 10, 13)
			f.logOf(ours, 10, 15)
			f.logOf(ours, 15, 30)
			return f.imageOf(ours, 5)
		}, 10},
		"an image within a piece": {func(f *fixture) Image { f.logOf(ours, 10, 30); return f.imageOf(theirs, 21) }, 21},
		"an image between two":    {func(f *fixture) Image { f.logOf(ours, 10, 21); f.logOf(ours, 21, 30); return f.imageOf(theirs, 21) }, 21},
		"a piece of an old release": {func(f *fixture) Image {
			f.logOf(ours, 10, 13)
			f.log(13, 14)
			f.logOf(ours, 14, 30)
			return f.imageOf(ours, 14)
		}, 30},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logOf(ours, 0, 10)
			img := tc.write(f)
			from := img.Cut()[MainGroup]
			l := must(f.Log(t.Context(), img.Cut()))
			l.Continue(img)
			got, err := readLog(t.Context(), l, MainGroup, from)
			whole := tc.reaches == 30
			if _, two := errors.AsType[*HistoriesError](err); two == whole || from+paxosgroup.Slot(len(got)) != tc.reaches {
				t.Errorf("read %d entries after slot %d: %v", len(got), from, err)
			}
			if r := must(f.Check(t.Context())); r.Current != whole || (len(r.Problems) == 0) != whole {
				t.Errorf("the check finds %+v", r)
			}
		})
	}
}

func TestImageIsNotDatedBeforeItsCommits(t *testing.T) {
	f := newFixture(t)
	f.Archive, f.clock = f.with(Keys{Unsigned: true}), time.Unix(3, 0)
	if img := f.imageOf(timelineOf(30), 7); !img.Time.Equal(time.Unix(6, 0)) {
		t.Errorf("the image is of %v", img.Time)
	}
}

// refusing is a store that answers with an error for the names that contain a text.
type refusing struct {
	store.Store
	text string
	err  error
}

func (s refusing) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if strings.Contains(name, s.text) {
		return nil, s.err
	}
	return s.Store.Get(ctx, name)
}

func TestListedObjectThatIsNotFound(t *testing.T) {
	f := newFixture(t)
	f.log(0, 5)
	last := f.log(5, 8)
	f.store = refusing{f.store, last.Name, store.ErrNotFound}
	if l := must(f.Log(t.Context(), nil)); len(l.Problems) != 1 || l.Problems[0].Name != last.Name {
		t.Errorf("problems %v", l.Problems)
	}
	if head, _, err := f.Head(t.Context()); err == nil {
		t.Errorf("the log is taken to end with %s", head.Name)
	}
}

func TestUnreadableImageCostsOnlyItsMoments(t *testing.T) {
	f := newFixture(t)
	cold := f.image(0)
	f.log(0, 5)
	warm := f.image(5)
	f.log(5, 8)
	f.store = refusing{f.store, cold.ID, store.ErrUnreadable}
	if r := must(f.Check(t.Context())); len(r.Problems) != 1 || !r.Current || len(r.Ranges) != 1 || !r.Ranges[0].From.Equal(warm.Time) {
		t.Errorf("the check finds %+v", r)
	}
	if err := f.expire(0); err != nil || len(must(f.Check(t.Context())).Problems) > 0 {
		t.Errorf("the image has not expired: %v", err)
	}
}

func TestLogSinceReadsThatPeriod(t *testing.T) {
	f := newFixture(t)
	f.Archive, f.clock = f.with(Keys{Unsigned: true}), time.Unix(0, 0)
	for slot := range paxosgroup.Slot(100) { // each is committed in the second in which it is stored
		f.log(slot, slot+1)
	}
	l := must(f.LogSince(t.Context(), time.Unix(90, 0)))
	if first := l.Objects[0].Pieces[0].Last; first > 90 || first < 70 || !l.HasEarlier() {
		t.Errorf("the headers begin with slot %d", first)
	}
	if l := must(f.LogSince(t.Context(), time.Time{})); len(l.Objects) != 100 {
		t.Errorf("without a time: %d objects", len(l.Objects))
	}
}

func TestFormerCA(t *testing.T) {
	f := newFixture(t)
	f.image(0)
	dir, next := t.TempDir(), certify(t, must(credentials.NewAuthority(t.TempDir(), "shop")), credentials.Identity{Region: "r1"})
	if err := NewFormerCAs(dir).Add(must(os.ReadFile(f.ca.CA()))); err != nil {
		t.Fatal(err)
	}
	restarted, current := NewFormerCAs(dir), f.with(Keys{Roots: next.Roots})
	if err := restarted.Add(next.RootsPEM()); err != nil {
		t.Fatal(err)
	}
	if images, problems, err := current.Knowing(restarted).Images(t.Context()); len(images) != 1 {
		t.Errorf("the archiver finds %v, %v", problems, err)
	}
	if _, problems, _ := current.Images(t.Context()); len(problems) != 1 || !strings.Contains(problems[0].String(), "add the former one") {
		t.Errorf("a restore finds %v", problems)
	}
}

func TestChangeOfRecipient(t *testing.T) {
	f := newFixture(t)
	before := f.image(0)
	f.log(0, 5)
	//lint:ignore SA1019 Existing clusters have such keys.
	key := must(age.GenerateX25519Identity())
	if f.ForOtherRecipients(&before) {
		t.Error("an image is due at once")
	}
	f.keys.Recipients, f.keys.Identities = []age.Recipient{key.Recipient()}, []age.Identity{key}
	if _, err := f.Check(t.Context()); !errors.Is(err, ErrNoIdentity) || !f.ForOtherRecipients(&before) {
		t.Errorf("with a key that fits nothing: %v", err)
	}
	f.log(5, 8)
	if r := must(f.Check(t.Context())); r.OtherKeys != 1 || len(r.Problems) > 0 {
		t.Errorf("the check finds %+v", r)
	}
	if _, err := ParseRecipients([]string{key.Recipient().String(), must(age.GenerateHybridIdentity()).Recipient().String()}); err == nil {
		t.Error("a post-quantum key is accepted beside a classic one")
	}
}
