package notify

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"quorate/sidecar/gateway/notify/notifypb"
	"quorate/sidecar/gateway/routing"
)

// links is a hub with one listener, and the events that are on their way to it from three regions.
type links struct {
	hub      *Hub
	listener *Listener
	regions  []string
	sources  map[string]*source
	onTheWay map[string][]*notifypb.Event
	opened   map[string]time.Time
}

func newLinks() *links {
	k := &links{regions: []string{"r1", "r2", "r3"}, sources: map[string]*source{}, onTheWay: map[string][]*notifypb.Event{}}
	k.hub = New(Config{Region: "r1", Sources: func() []string { return k.regions }, Opened: func(region string) time.Time { return k.opened[region] }})
	k.listener = k.hub.NewListener("elsewhere", true)
	k.listener.set([]string{"c"})
	for _, region := range k.regions {
		k.sources[region] = &source{}
		k.answer(region, nil)
	}
	k.settle()
	k.listener.hears = true
	k.listener.begin()
	return k
}

// answer has a region send its state for the hub's newest version, and say that some of its terms are over.
func (k *links) answer(region string, ended []routing.Term) {
	s := k.sources[region]
	terms := s.changeTerms(ended, nil)
	state := &notifypb.State{Version: k.hub.version, Leads: len(s.terms) > 0}
	k.onTheWay[region] = append(k.onTheWay[region], &notifypb.Event{Terms: terms, Part: &notifypb.Event_State{State: state}})
}

func (k *links) notify(region string, term routing.Term, payload string) {
	k.onTheWay[region] = append(k.onTheWay[region], &notifypb.Event{Terms: k.sources[region].changeTerms(nil, []routing.Term{term}),
		Part: &notifypb.Event_Notification{Notification: &notifypb.Notification{Channel: []byte("c"), Payload: []byte(payload)}}})
}

// arrive passes a region's next event to the hub, if there is one.
func (k *links) arrive(region string) {
	if events := k.onTheWay[region]; len(events) > 0 {
		k.hub.take(k.hub.streams[region], events[0])
		k.onTheWay[region] = events[1:]
	}
}

// settle lets all events arrive, and then the answers to what they have caused.
func (k *links) settle() {
	for range 2 {
		for _, region := range k.regions {
			k.answer(region, nil)
		}
		for _, region := range k.regions {
			for len(k.onTheWay[region]) > 0 {
				k.arrive(region)
			}
		}
	}
}

func (k *links) heard() (payloads []string) {
	for _, n := range k.listener.queue {
		payloads = append(payloads, n.Payload)
	}
	return payloads
}

func termOf(shard string, ballot uint64) routing.Term {
	return routing.Term{Shard: shard, Order: [3]uint64{1: ballot}}
}

// A sender follows its shard from region to region, while each stream is late by any number of terms. A former leader
// may also learn late that its term is over.
func TestSenderKeepsItsOrderAcrossLeaders(t *testing.T) {
	for seed := range uint64(2000) {
		rng, k := rand.New(rand.NewPCG(seed, 0)), newLinks()
		leader, term := "r1", termOf("main", 1)
		over := map[string][]routing.Term{}
		var sent []string
		for range 60 {
			switch region := k.regions[rng.IntN(len(k.regions))]; rng.IntN(6) {
			case 0:
				if len(over[region]) == 0 && region != leader {
					over[leader] = []routing.Term{term}
					leader, term = region, termOf("main", term.Order[1]+1)
				}
			case 1:
				sent = append(sent, strconv.Itoa(len(sent)))
				k.notify(leader, term, sent[len(sent)-1])
			case 2:
				k.answer(region, nil)
			case 3:
				k.answer(region, over[region])
				delete(over, region)
			default:
				k.arrive(region)
			}
		}
		for region, ended := range over {
			k.answer(region, ended)
		}
		k.settle()
		if heard := k.heard(); k.listener.err != nil || !slices.Equal(heard, sent) {
			t.Fatalf("seed %d: heard %v of %v, error %v", seed, heard, sent, k.listener.err)
		}
	}
}

func TestWaitForTheFormerLeaderEnds(t *testing.T) {
	for name, c := range map[string]struct {
		then  func(*links)
		fails bool
	}{
		"its term is over":               {then: func(k *links) { k.answer("r1", []routing.Term{termOf("main", 1)}); k.settle() }},
		"its stream breaks":              {fails: true, then: func(k *links) { k.hub.broke(k.hub.streams["r1"], errors.New("EOF")) }},
		"the new leader's stream breaks": {fails: true, then: func(k *links) { k.hub.broke(k.hub.streams["r2"], errors.New("EOF")) }},
		"it never learns of its successor": {fails: true, then: func(k *links) {
			k.hub.streams["r2"].held[0].since = time.Now().Add(-2 * heldMax)
			k.hub.expireHeld()
		}},
		"too much waits": {fails: true, then: func(k *links) {
			k.notify("r2", termOf("main", 2), string(make([]byte, queueBytesMax)))
			k.settle()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			k := newLinks()
			k.notify("r1", termOf("main", 1), "first")
			k.settle()
			k.notify("r2", termOf("main", 2), "second")
			k.notify("r3", termOf("eu", 7), "of another shard")
			if k.settle(); !slices.Equal(k.heard(), []string{"first", "of another shard"}) {
				t.Fatalf("heard %q while the former leader may still notify", k.heard())
			}
			c.then(k)
			if failed := k.listener.err != nil; failed != c.fails || slices.Contains(k.heard(), "second") == c.fails || len(k.hub.streams["r2"].held) > 0 {
				t.Errorf("heard %q, error %v, and %d terms are held", k.heard(), k.listener.err, len(k.hub.streams["r2"].held))
			}
		})
	}
}

// The stream from r3 is down while r2 begins to lead. Only the log shows whether r3 has led before r2.
func TestNothingFollowsAMissedTerm(t *testing.T) {
	for name, c := range map[string]struct {
		opened         time.Duration // since the stream broke
		returns, fails bool
	}{
		"r3 has led long ago":                 {opened: -time.Hour},
		"r3 has led meanwhile":                {opened: time.Second, fails: true},
		"r3 has led, and has restarted since": {opened: time.Second, returns: true, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			k := newLinks()
			k.hub.broke(k.hub.streams["r3"], errors.New("EOF"))
			k.opened = map[string]time.Time{"r3": time.Now().Add(c.opened)}
			if c.returns {
				k.hub.takeState(k.hub.streams["r3"], &notifypb.State{Version: k.hub.version, IdleForMicros: -1})
			} else {
				k.regions = k.regions[:2]
			}
			k.notify("r2", termOf("main", 3), "later")
			k.settle()
			k.listener.release("elsewhere", time.Now())
			if taken := k.listener.Take(); (k.listener.err != nil) != c.fails || (len(taken) == 0) != c.fails {
				t.Errorf("the session gets %v, error %v", taken, k.listener.err)
			}
		})
	}
}
