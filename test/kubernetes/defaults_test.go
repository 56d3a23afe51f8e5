package kubernetes

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// server checks the pod of a region with a database.
func (j *judge) server(p pod) {
	server := p.Containers[1]
	data, _ := server.variable("PGDATA")
	j.require(p.SharesProcesses, ruleSees, "the containers do not share their processes")
	j.require(p.volumeOf(data+"/pg_wal").Name == "server", ruleSees, "%s is not mounted in the sidecar", data)
	for _, m := range p.Containers[0].Mounts {
		j.require(m.Name != "server" || m.ReadOnly, ruleSees, "the sidecar could write to the server's volume")
	}
	j.require(slices.Contains(server.settings(), "--listen_addresses=127.0.0.1"), ruleTLS, "the server runs with %v", server.settings())
	j.require(regexp.MustCompile(`^postgres:[0-9]+-[a-z]+$`).MatchString(server.Image), ruleDatabase, "%s may get another C library", server.Image)
}

// requests checks that a container has a share of its node. Kubernetes takes a limit for a request that is missing.
func (j *judge) requests(p pod, c container) {
	for _, name := range []string{"cpu", "memory"} {
		j.require(cmp.Or(c.Resources.Requests[name], c.Resources.Limits[name]) != "", ruleDatabase, "%s of %s requests no %s", c.Name, p.Name, name)
	}
}

// trial checks that the hook tries exactly what the region will run.
func (j *judge) trial(r release, p pod) {
	region := r.pod("quorate-0")
	j.require(strings.TrimSpace(r.file(p)) == strings.TrimSpace(r.file(region)) && p.volumeOf("/etc/quorate/region.yaml").Downward != nil,
		ruleOutcome, "the trial has another region.yaml")
	j.require(slices.EqualFunc(slices.Concat(p.InitContainers, p.Containers), region.Containers, func(a, b container) bool { return a.Image == b.Image }),
		ruleOutcome, "the trial has other images")
	if len(region.Containers) == 2 {
		j.require(slices.Equal(p.Containers[0].settings(), region.Containers[1].settings()), ruleOutcome, "the trial runs with %v", p.Containers[0].settings())
	}
	for _, v := range p.Volumes {
		j.require(v.Secret.Name == "" && v.Claim.Name == "", ruleSecrets, "the trial mounts %s", v.Name)
	}
}

// apart checks what keeps one node, or one drain, from taking several regions.
func (j *judge) apart(r release) {
	p := r.pod("quorate-0")
	avoids := func(term affinityTerm) bool {
		for key, value := range term.Pods.Labels {
			if p.Labels[key] != value {
				return false
			}
		}
		return term.Topology == "kubernetes.io/hostname" && term.Namespaces != nil && term.Pods.Labels["quorate/cluster"] == "shop"
	}
	has := "none"
	for _, preferred := range p.Affinity.Anti.Preferred {
		if avoids(preferred.Term) {
			has = "preferred"
		}
	}
	if slices.ContainsFunc(p.Affinity.Anti.Required, avoids) {
		has = "required"
	}
	want, _ := j.values["antiAffinity"].(string)
	j.require(has == cmp.Or(want, "preferred"), ruleDatabase, "the anti-affinity across namespaces is %s", has)
	budget := r.named("PodDisruptionBudget", "quorate").Kind != ""
	j.require(budget == (j.values["disruptionBudget"] == true), ruleDatabase, "the region has a disruption budget: %t", budget)
}

// A default request above the user's limit would be refused, and one below it would end the class Guaranteed.
func TestRequestsYieldToLimits(t *testing.T) {
	r, err := newHelm(t).render(with(values{"postgres": values{"resources": values{"limits": values{"memory": "200Mi"}}}}), "r1")
	must(t, err)
	if got := asJSON(r.pod("quorate-0").Containers[1].Resources); got != `{"Requests":{"cpu":"250m"},"Limits":{"memory":"200Mi"}}` {
		t.Error(got)
	}
}

// The hook after an upgrade waits for another revision exactly if the pod is replaced.
func TestRevision(t *testing.T) {
	h := newHelm(t)
	revision := func(set string) string {
		r, err := h.render(three(), "r1", "--set="+set)
		must(t, err)
		return r.pod("quorate-0").Annotations["quorate/revision"]
	}
	first := revision("region=r1")
	for set, replaces := range map[string]bool{
		"postgres.resources.requests.memory=1Ti": true, "postgres.settings.jit=off": true, "sidecar.image=other": true, "config.logging.level=debug": true,
		"pod.annotations.note=new": true, "awaitSeconds=20": false, "disruptionBudget=true": false,
	} {
		if changed := revision(set) != first; changed != replaces {
			t.Errorf("%s changes the revision: %t", set, changed)
		}
	}
}
