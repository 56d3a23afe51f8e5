package main

import "testing"

// A hint asks the cluster that the command asked, unless it is meant for another machine.
func TestHintsKeepTheAddress(t *testing.T) {
	root := newRootCommand()
	for _, command := range root.Commands() {
		if !command.Hidden && !ownCommand.MatchString("paxosctl "+command.Name()) {
			t.Errorf("ownCommand lacks %s", command.Name())
		}
	}
	status, _, err := root.Find([]string{"status"})
	if err == nil {
		err = status.ParseFlags([]string{"--addr", "h:1"})
	}
	if err != nil {
		t.Fatal(err)
	}
	for hint, want := range map[string]string{
		"paxosctl recover plan --lost r1":            "paxosctl recover plan --addr=h:1 --lost r1",
		"paxosctl cluster show # on another machine": "paxosctl cluster show # on another machine",
	} {
		if got := again(status, hint); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
