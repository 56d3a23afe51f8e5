package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"quorate/sidecar/host/credentials"
)

// On a machine that quorate join has set up, paxosctl finds the sidecar and a certificate by itself.
func TestDefaultsOfARegionsMachine(t *testing.T) {
	dir := t.TempDir()
	if own := readOwnRegion(dir); own != (ownRegion{}) || defaultFiles(dir, own.files).Cert != "" {
		t.Errorf("without a region: %+v", own)
	}
	ca, err := credentials.NewAuthority(dir, "c")
	if err != nil {
		t.Fatal(err)
	}
	region, err := ca.Issue(dir, "r2", credentials.Identity{Region: "r2"}, nil, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	text := `{cluster: c, region: r2, data_dir: /none, postgres: {dsn: "postgres:///app"}, listen: {admin: "0.0.0.0:7000"}, regions: [{name: r2, peer: "h:1"}],
		tls: {ca: ` + region.CA + `, cert: ` + region.Cert + `, key: ` + region.Key + `}}`
	if err := os.WriteFile(filepath.Join(dir, "region.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	own := readOwnRegion(dir)
	if own.admin != "127.0.0.1:7000" || defaultFiles(dir, own.files) != region {
		t.Errorf("with a region: %+v", own)
	}
	operator, err := ca.Issue(dir, operatorName, credentials.Identity{Role: credentials.RoleRead}, nil, time.Hour)
	if err != nil || defaultFiles(dir, own.files) != operator {
		t.Errorf("the operator's certificate does not come first: %v", err)
	}
	if err := os.Remove(operator.Key); err != nil || defaultFiles(dir, own.files) != region {
		t.Errorf("an operator's certificate that cannot be used comes first: %v", err)
	}
}
