package machine

import (
	"encoding/pem"
	"strings"
	"testing"

	"quorate/sidecar/host/config"
)

func TestCheck(t *testing.T) {
	asPEM := func(der string) []byte {
		return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte(der)})
	}
	cluster := Cluster{Database: "shop", Authorities: append(asPEM("old"), asPEM("new")...),
		Record: &config.Record{Regions: []config.RecordedRegion{{Name: "r1", Kind: config.KindVoter}, {Name: "g", Kind: config.KindGateway}, {Name: "r2", Invitation: &config.Invitation{FirstReplica: 4}}}}}
	for name, tc := range map[string]struct {
		machine Machine
		want    string
	}{
		"nothing is known":             {Machine{Region: "r2"}, ""},
		"all fits":                     {Machine{Region: "r2", Address: "db2:7460", Database: "shop", Authority: []byte("new"), Replica: 4}, ""},
		"a member with an early id":    {Machine{Region: "r1", Replica: 1}, ""},
		"another database":             {Machine{Region: "r2", Database: "app"}, `ALTER DATABASE "app" RENAME TO "shop"`},
		"another CA":                   {Machine{Region: "r2", Authority: []byte("other")}, "do not trust this CA"},
		"every address":                {Machine{Region: "r2", Address: "0.0.0.0:7460"}, "is no address"},
		"every address of IPv6":        {Machine{Region: "r2", Address: "[::]:7460"}, "is no address"},
		"a gateway":                    {Machine{Region: "g", Kind: config.KindGateway}, ""},
		"a gateway by its file only":   {Machine{Region: "r1", Kind: config.KindGateway}, "is a gateway in its region.yaml, and a voter in the cluster record"},
		"a gateway by the record only": {Machine{Region: "g", Kind: config.KindVoter}, "is a voter in its region.yaml, and a gateway in the cluster record"},
		"an old data_dir":              {Machine{Region: "r2", DataDir: "/d", Replica: 3}, "data_dir /d is that of an earlier replica"},
	} {
		if err := Refusal(tc.machine, cluster); (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
		if tc.machine.Address == "" && Check(tc.machine, Cluster{}) != nil {
			t.Errorf("%s: refused by a cluster of which nothing is known", name)
		}
	}
}
