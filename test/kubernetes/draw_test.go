package kubernetes

import (
	"flag"
	"fmt"
	"math/rand/v2"

	"filippo.io/age"
)

var (
	seedFlag  = flag.Uint64("kubernetes.seed", 1, "the first seed from which values are drawn")
	seedsFlag = flag.Uint64("kubernetes.seeds", 10, "how many files of values are drawn")
)

var recipient = func() string {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		panic(err)
	}
	return key.Recipient().String()
}()

// gatewaysMax keeps the drawn clusters within the limit of package config.
const gatewaysMax = 6

type dice struct{ *rand.Rand }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

func oneOf[T any](d dice, options ...T) T { return options[d.IntN(len(options))] }

// draw returns values that the chart must accept, for the regions r1 and so on of cluster shop.
func draw(seed uint64) values {
	d := dice{rand.New(rand.NewPCG(seed, 0))}
	ways := []values{{"issuer": "ca"}, {"secret": "mine"}, {"insecure": true}, {"issuer": "ca", "allowPlain": true},
		{"issuer": "ca", "issuerKind": "ClusterIssuer", "hosts": []string{"db.example.com"}}}
	tls := ways[seed%uint64(len(ways))] // in turn, so that few seeds have them all
	v := values{"cluster": "shop", "tls": tls, "monitoring": values{"podMonitor": d.oneIn(2), "rules": d.oneIn(2), "labels": values{"team": "data"}}}
	port := oneOf(d, 7460, 7460, 443)
	if !answersPlain(v) {
		published := func(types ...string) values {
			return values{"type": oneOf(d, types...), "sourceRanges": []string{"192.0.2.0/24"}, "annotations": values{"example.com/name": "{host}"}}
		}
		peers := published("ClusterIP", "LoadBalancer", "LoadBalancer", "NodePort")
		if peers["type"] == "NodePort" {
			port = 0
		}
		v["services"] = values{"peers": peers, "write": published("ClusterIP", "LoadBalancer"), "read": published("ClusterIP", "NodePort")}
	}
	v["regions"] = d.regions(port)
	settings := values{}
	if d.oneIn(2) { // Helm reads large numbers as floats, and off as false
		settings = values{"rewind": values{"rows_max": 2_000_000}, "peer_compression": false, "replicate_roles": false, "postgres": values{"default_read_only": false}}
	}
	switch d.IntN(4) {
	case 0:
		v["backup"] = values{"store": "s3://shop/quorate?region=eu", "recipients": []string{recipient}, "envSecret": "s3", "filesSecret": "keys"}
		settings["backup"] = values{"keep": "24h", "identity_file": "/etc/quorate-backup/key"}
	case 1:
		v["backup"] = values{"store": "/backups", "claim": "backups"}
		settings["backup"] = values{"plain": true}
	}
	v["config"] = settings
	if d.oneIn(3) {
		v["postgres"] = values{"settings": values{"max_wal_size": 1_000_000, "jit": false}, "resources": values{"requests": values{"memory": "1Gi"}}}
		v["pod"] = values{"nodeSelector": values{"disk": "ssd"}, "annotations": values{"example.com/note": "a: b"}, "tolerations": []values{{"operator": "Exists"}}}
	}
	if d.oneIn(2) {
		v["antiAffinity"], v["disruptionBudget"] = oneOf(d, "required", "none"), d.oneIn(2)
	}
	return v
}

// regions draws one to seven. Their addresses have the port given or, for 0, a node port each.
func (d dice) regions(port int) (regions []values) {
	n := 1 + d.IntN(7)
	room, witnesses := gatewaysMax, 0
	nodePort := 30000 + d.IntN(80)
	address := func(host string) string {
		if port != 0 {
			return fmt.Sprintf("%s.example.com:%d", host, port)
		}
		nodePort++
		return fmt.Sprintf("%s.example.com:%d", host, nodePort)
	}
	for i := range n {
		name := fmt.Sprint("r", i+1)
		r := values{"name": name, "peer": address(name)}
		switch {
		case i >= 2 && witnesses == 0 && d.oneIn(2):
			r["kind"], witnesses = "witness", 1
		case i >= 3 && d.oneIn(3):
			r["kind"] = "learner"
		case d.oneIn(5):
			r["storageClass"], r["postgres"] = "fast", values{"storage": "1024Gi"}
		}
		if gateways := min(room, oneOf(d, 0, 0, 1, 2)); gateways > 0 {
			room -= gateways
			r["gateways"] = gateways
			if port == 0 || d.oneIn(3) {
				r["gateways"] = []string{address(name + "-a"), address(name + "-b")}[:gateways]
			}
		}
		regions = append(regions, r)
	}
	return regions
}

func regionsOf(v values) []values { return v["regions"].([]values) }

// answersPlain reports whether the values ask for ports that answer without TLS.
func answersPlain(v values) bool {
	tls := v["tls"].(values)
	return tls["insecure"] == true || tls["allowPlain"] == true
}

// three returns the smallest values of a useful cluster.
func three() values {
	return values{"cluster": "shop", "tls": values{"issuer": "ca"}, "regions": []values{
		{"name": "r1", "peer": "r1.example.com:7460"},
		{"name": "r2", "peer": "r2.example.com:7460"},
		{"name": "r3", "peer": "r3.example.com:7460", "kind": "witness"},
	}}
}
