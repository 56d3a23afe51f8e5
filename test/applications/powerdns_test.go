package applications

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
)

// powerDNS is the authoritative server. Its users add a record by the API, and look it up.
type powerDNS struct {
	site
	api      api
	resolver *net.Resolver
}

// The caches are off, so that each query reaches the database. The empty suffix turns the security poll off.
const (
	powerDNSConfig = `launch=gpgsql
module-dir=%s
socket-dir=%s
local-address=127.0.0.1
local-port=%d
security-poll-suffix=
cache-ttl=0
query-cache-ttl=0
negquery-cache-ttl=0
api=yes
api-key=%s
webserver-address=127.0.0.1
webserver-port=%d
gpgsql-host=127.0.0.1
gpgsql-port=%s
gpgsql-dbname=%[7]s
gpgsql-user=%[7]s
gpgsql-password=%s
`
	zone     = "example.test."
	zonePath = "/api/v1/servers/localhost/zones/" + zone
)

func (p *powerDNS) install(t *testing.T) {
	port := freePort(t)
	p.api = api{port: freePort(t), header: "X-API-Key", token: password}
	p.resolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, fmt.Sprint("127.0.0.1:", port))
	}}
	modules := filepath.Dir(p.find(t, "usr/lib/*/pdns/libgpgsqlbackend.so"))
	p.write(t, "pdns.conf", powerDNSConfig, modules, p.dir, port, p.api.token, p.api.port, p.port, p.role, password)
	p.psql(t, "-f", p.debian("usr/share/pdns-backend-pgsql/schema/schema.pgsql.sql"))
	p.run(t, p.debian("usr/bin/pdnsutil"), "--config-dir="+p.dir, "create-zone", zone, "ns."+zone)
	p.start(t)
}

func (p *powerDNS) start(t *testing.T) {
	p.serve(t, p.debian("usr/sbin/pdns_server"), "--config-dir="+p.dir)
	p.api.await(t, zonePath)
}

func (p *powerDNS) request(ctx context.Context, n int) error {
	name := fmt.Sprintf("n%d.%s", n, zone)
	change := object{"name": name, "type": "TXT", "ttl": 60, "changetype": "REPLACE", "records": []object{{"content": fmt.Sprintf(`"%d"`, n)}}}
	if err := p.api.call(ctx, http.MethodPatch, zonePath, object{"rrsets": []object{change}}, nil); err != nil {
		return err
	}
	if texts, err := p.resolver.LookupTXT(ctx, name); err != nil || len(texts) != 1 || texts[0] != fmt.Sprint(n) {
		return fmt.Errorf("%w, but a query gives %q, %v", errAccepted, texts, err)
	}
	return nil
}

// shown returns what the server answers for the records that the API lists.
func (p *powerDNS) shown(ctx context.Context) (all []string, _ error) {
	var listed struct{ RRSets []struct{ Name, Type string } }
	if err := p.api.call(ctx, http.MethodGet, zonePath, nil, &listed); err != nil {
		return nil, err
	}
	for _, set := range listed.RRSets {
		if set.Type != "TXT" || !strings.HasSuffix(set.Name, zone) {
			continue
		}
		texts, err := p.resolver.LookupTXT(ctx, set.Name)
		if err != nil {
			return nil, err
		}
		all = append(all, texts...)
	}
	return all, nil
}
