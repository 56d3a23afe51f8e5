package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestBalancers(t *testing.T) {
	parse := func(list string) (Config, error) {
		return Parse("region.yaml", []byte(minimal+"gateway:\n  proxy_protocol_from: "+list+"\n"))
	}
	c, err := parse(`[10.9.0.7, 10.8.0.0/28, "fd00::7"]`)
	if got := fmt.Sprint(c.Gateway.Balancers()); err != nil || got != "[10.9.0.7/32 10.8.0.0/28 fd00::7/128]" {
		t.Errorf("got %s (%v)", got, err)
	}
	for list, want := range map[string]string{"[lb.example.com]": "neither an IP address", "[0.0.0.0/0]": "list only the load balancers"} {
		if _, err := parse(list); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v", list, err)
		}
	}
}
