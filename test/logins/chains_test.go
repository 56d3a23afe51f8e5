package logins

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/postgres/clientcert"
	"quorate/test/skip"
)

var chainRounds = flag.Int("logins.chains", 40, "the number of sets of CAs that TestChains draws")

// TestChains compares package clientcert with a server. It needs no cluster, and so tries many more shapes than TestLogins.
func TestChains(t *testing.T) {
	skip.Unless(t, skip.Long)
	prepare(t, "openssl")
	s := newSite(t, 1)
	ca, settings := newAuthority(s)
	s.startServers(settings)
	r := s.regions[0]
	s.administer(r, "CREATE ROLE svc LOGIN")
	s.writeFiles(r, rules{"pg_hba.conf": ownLine + "\nhostssl all svc all trust clientcert=verify-ca\n"})
	tally := map[string]int{}
	for round := 0; round < *chainRounds; round++ {
		p := ca.drawPKI(dice{rand.New(rand.NewPCG(*seed, uint64(round)))})
		s.writePKI(p.caFile, p.lists)
		s.reload(r)
		a := clientcert.Authority{Certificates: []byte(p.caFile)}
		switch p.lists.place {
		case listsInFile:
			a.Revocations = []byte(strings.Join(p.lists.texts, ""))
		case listsInDir:
			a.RevocationDir = s.path("lists")
		}
		v := clientcert.NewVerifier(a)
		gaps, err := v.Gaps(readDir, time.Now())
		must(t, err)
		for _, client := range p.clients {
			direct := login{role: role{name: "svc"}, database: "app", from: office, tls: true, certificate: client.key}.try(t.Context(), ca, r.server.Port)
			direct.close()
			_, err := v.Verify(client.Certificate.Certificate, readDir, time.Now())
			switch admitted := direct.conn != nil; {
			case admitted == (err == nil):
				tally[fmt.Sprint("admitted ", admitted)]++
			case admitted && p.isNamedIn(strings.Join(gaps, "\n"), client.key):
				tally["excused"]++
			default:
				t.Fatalf("seed %d, round %d: %v\nthe server: %v\nthe verifier: %v\n%v", *seed, round, client, direct, err, p)
			}
		}
	}
	if t.Log(tally); tally["admitted true"] < tally["admitted false"]/2 || tally["admitted false"] == 0 || tally["excused"] > tally["admitted true"]/5 {
		t.Error("the chains are too one-sided to show much")
	}
}

func readDir(path, pattern string) (map[string][]byte, error) {
	entries, err := os.ReadDir(path)
	files, wanted := map[string][]byte{}, regexp.MustCompile(pattern)
	for _, entry := range entries {
		if wanted.MatchString(entry.Name()) {
			files[entry.Name()], _ = os.ReadFile(filepath.Join(path, entry.Name())) // nil for a link that leads nowhere
		}
	}
	return files, err
}
