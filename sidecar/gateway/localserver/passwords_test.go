package localserver

import (
	"testing"
	"testing/synctest"
	"time"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
)

func TestARefusalConcernsOnlyEarlierSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p passwords
		outage, asked := true, 0
		logIn := func() *routing.Proof {
			defer time.Sleep(time.Second)
			time.Sleep(time.Second)
			return &routing.Proof{Password: []byte("secret"), Accepted: true, AcceptedAt: time.Now()}
		}
		move := func(proof *routing.Proof) error {
			_, err := p.try(t.Context(), "ann", proof, func() (*session, error) {
				if asked++; outage {
					return nil, &refusal.Error{Raw: refusal.New(refusal.CodeNotAuthorized, "LDAP authentication failed").Encode()}
				}
				return &session{}, nil
			})
			return err
		}
		first, second := logIn(), logIn()
		if move(first) == nil || move(second) == nil || asked != 1 {
			t.Fatalf("during the outage the server was asked %d times, want one refusal for both sessions", asked)
		}
		outage = false
		if err := move(logIn()); err != nil {
			t.Errorf("a session that has logged in after the outage: %v", err)
		}
	})
}
