package kubernetes

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"quorate/test/skip"
)

const chartDir = "../../deploy/kubernetes/chart"

// hangsAfter ends a wait for a region or for the API server.
const hangsAfter = 3 * time.Minute

var helmFlag = flag.String("kubernetes.helm", "", "the Helm `program` to test with, instead of that of fetch.sh")

// fetch returns the directory of some programs; see fetch.sh.
func fetch(t *testing.T, what string) string {
	t.Helper()
	skip.Needs(t, "Helm")
	out, err := exec.CommandContext(t.Context(), "./fetch.sh", what).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 3 {
		skip.Because(t, skip.NoProgram, "%s", exit.Stderr)
	} else if ok {
		t.Fatalf("fetch.sh %s: %s", what, exit.Stderr)
	} else if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// values is a file of values, or a part of one.
type values = map[string]any

// helm runs Helm on one chart. It gets none of the user's environment, so it reaches no cluster but that of kubeconfig.
type helm struct {
	t                          *testing.T
	program, chart, kubeconfig string
	home                       string
}

func newHelm(t *testing.T) helm {
	t.Helper()
	program := *helmFlag
	if program == "" {
		program = filepath.Join(fetch(t, "helm"), "helm")
	}
	return helm{t: t, program: program, chart: chartDir, kubeconfig: os.DevNull, home: t.TempDir()}
}

// run gives Helm the values, unless they are nil.
func (h helm) run(v values, args ...string) (string, error) {
	cmd := exec.CommandContext(h.t.Context(), h.program, args...)
	cmd.Env = []string{"HOME=" + h.home, "KUBECONFIG=" + h.kubeconfig}
	if v != nil {
		cmd.Args, cmd.Stdin = append(cmd.Args, "--values=-"), strings.NewReader(asJSON(v))
	}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("helm %s: %w: %s", strings.Join(args, " "), err, &stderr)
	}
	return string(out), nil
}

func asJSON(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return string(text)
}

// release is what the chart renders for one region.
type release struct {
	text    string
	objects []object
}

func (h helm) render(v values, region string, args ...string) (release, error) {
	text, err := h.run(v, append([]string{"template", "quorate", h.chart, "--set=region=" + region}, args...)...)
	if err != nil {
		return release{}, err
	}
	objects, err := decodeAll[object](text)
	return release{text, objects}, err
}

func decodeAll[T any](text string) (all []T, err error) {
	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var one *T
		if err := decoder.Decode(&one); errors.Is(err, io.EOF) {
			return all, nil
		} else if err != nil {
			return nil, err
		}
		if one != nil {
			all = append(all, *one)
		}
	}
}

// object has what the tests read, of all kinds of objects.
type object struct {
	Kind     string
	Metadata metadata
	Data     map[string]string
	Spec     struct {
		podSpec `yaml:",inline"`

		Type            string
		PublishNotReady bool `yaml:"publishNotReadyAddresses"`
		Selector        map[string]any
		Ports           []struct {
			Port       int
			TargetPort int `yaml:"targetPort"`
		}

		Replicas int
		Policy   string `yaml:"podManagementPolicy"`
		Template struct {
			Metadata metadata
			Spec     podSpec
		}
		Claims    []struct{ Metadata metadata } `yaml:"volumeClaimTemplates"`
		Retention map[string]string             `yaml:"persistentVolumeClaimRetentionPolicy"`

		SecretName string   `yaml:"secretName"`
		URIs       []string `yaml:"uris"`
		DNSNames   []string `yaml:"dnsNames"`
	}
}

type metadata struct {
	Name                string
	Labels, Annotations map[string]string
}

type podSpec struct {
	MountsToken     *bool       `yaml:"automountServiceAccountToken"`
	SharesProcesses bool        `yaml:"shareProcessNamespace"`
	InitContainers  []container `yaml:"initContainers"`
	Containers      []container
	Volumes         []volume
	Affinity        struct {
		Anti struct {
			Required  []affinityTerm `yaml:"requiredDuringSchedulingIgnoredDuringExecution"`
			Preferred []struct {
				Term affinityTerm `yaml:"podAffinityTerm"`
			} `yaml:"preferredDuringSchedulingIgnoredDuringExecution"`
		} `yaml:"podAntiAffinity"`
	}
}

type affinityTerm struct {
	Topology   string    `yaml:"topologyKey"`
	Namespaces *struct{} `yaml:"namespaceSelector"` // nil: only the pod's own
	Pods       struct {
		Labels map[string]string `yaml:"matchLabels"`
	} `yaml:"labelSelector"`
}

type volume struct {
	Name      string
	ConfigMap struct{ Name string } `yaml:"configMap"`
	Secret    struct {
		Name string `yaml:"secretName"`
	}
	Claim struct {
		Name string `yaml:"claimName"`
	} `yaml:"persistentVolumeClaim"`
	Downward *struct{} `yaml:"downwardAPI"`
	lasting  bool      // it is made from a claim of the StatefulSet
}

type container struct {
	Name, Image   string
	Resources     struct{ Requests, Limits map[string]string }
	Command, Args []string
	Env           []struct{ Name, Value string }
	Ports         []struct {
		Name string
		Port int `yaml:"containerPort"`
	}
	Liveness  *probe `yaml:"livenessProbe"`
	Readiness *probe `yaml:"readinessProbe"`
	Startup   *probe `yaml:"startupProbe"`
	Mounts    []struct {
		Name     string
		Path     string `yaml:"mountPath"`
		ReadOnly bool   `yaml:"readOnly"`
	} `yaml:"volumeMounts"`
}

// variable returns the value of an environment variable, and whether the container has it.
func (c container) variable(name string) (string, bool) {
	for _, e := range c.Env {
		if e.Name == name {
			return e.Value, true
		}
	}
	return "", false
}

// settings returns the arguments that a container's script passes on to postgres.
func (c container) settings() []string { return c.Args[min(len(c.Args), 4):] }

type probe struct {
	Get      struct{ Path, Port string } `yaml:"httpGet"`
	Period   int                         `yaml:"periodSeconds"`
	Failures int                         `yaml:"failureThreshold"`
}

// pod is one that Kubernetes would make.
type pod struct {
	metadata
	podSpec
	hook string // the events at which Helm runs it; empty for a member
}

func (r release) all(kind string) []object {
	return slices.DeleteFunc(slices.Clone(r.objects), func(o object) bool { return o.Kind != kind })
}

// named returns the zero object if there is none.
func (r release) named(kind, name string) object {
	for _, o := range r.all(kind) {
		if o.Metadata.Name == name {
			return o
		}
	}
	return object{}
}

func (r release) pods() (pods []pod) {
	for _, o := range r.objects {
		hook, template := o.Metadata.Annotations["helm.sh/hook"], o.Spec.Template
		switch o.Kind {
		case "Pod":
			pods = append(pods, pod{o.Metadata, o.Spec.podSpec, hook})
		case "Job":
			pods = append(pods, pod{metadata{o.Metadata.Name, template.Metadata.Labels, template.Metadata.Annotations}, template.Spec, hook})
		case "StatefulSet":
			for _, claim := range o.Spec.Claims {
				template.Spec.Volumes = append(template.Spec.Volumes, volume{Name: claim.Metadata.Name, lasting: true})
			}
			for i := range o.Spec.Replicas {
				name := fmt.Sprint(o.Metadata.Name, "-", i)
				labels := maps.Clone(template.Metadata.Labels)
				labels["statefulset.kubernetes.io/pod-name"] = name
				pods = append(pods, pod{metadata{name, labels, template.Metadata.Annotations}, template.Spec, ""})
			}
		}
	}
	return pods
}

// pod returns the zero pod if there is none of that name.
func (r release) pod(name string) pod {
	for _, p := range r.pods() {
		if p.Name == name {
			return p
		}
	}
	return pod{}
}

// endpoints returns the pods that a port of a Service leads to, and their port.
func (r release) endpoints(service string, port int) (pods []pod, target int) {
	s := r.named("Service", service)
	for _, p := range s.Spec.Ports {
		if p.Port == port {
			target = p.TargetPort
		}
	}
	return slices.DeleteFunc(r.pods(), func(p pod) bool {
		for key, value := range s.Spec.Selector {
			if p.Labels[key] != value {
				return true
			}
		}
		return target == 0
	}), target
}

// arguments are those of the pod's first container. The default is the image's.
func (p pod) arguments() []string {
	args := slices.Clone(p.Containers[0].Args)
	if len(args) == 0 {
		args = []string{"run", "--config=/etc/quorate/region.yaml"}
	}
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "$(POD)", p.Name)
	}
	return args
}

// flag returns the value of an argument --name=value.
func (p pod) flag(name string) string {
	for _, arg := range p.arguments() {
		if value, ok := strings.CutPrefix(arg, "--"+name+"="); ok {
			return value
		}
	}
	return ""
}

// volumeOf returns the volume that holds a path of the pod's first container; the zero volume if none does.
func (p pod) volumeOf(file string) volume {
	for _, m := range p.Containers[0].Mounts {
		for _, v := range p.Volumes {
			if v.Name == m.Name && strings.HasPrefix(file+"/", m.Path+"/") {
				return v
			}
		}
	}
	return volume{}
}

// file returns the text of the region.yaml that a member runs, or that a hook tries.
func (r release) file(p pod) string {
	name := p.flag("config")
	if p.hook != "" {
		return p.Annotations["quorate/region.yaml"]
	}
	return r.named("ConfigMap", p.volumeOf(name).ConfigMap.Name).Data[path.Base(name)]
}

// port returns the number of a port of the pod's first container, which is given by name or by number; 0 if there is none.
func (p pod) port(which string) (number int) {
	for _, port := range p.Containers[0].Ports {
		if port.Name == which || fmt.Sprint(port.Port) == which {
			number = cmp.Or(number, port.Port)
		}
	}
	return number
}

// peerService returns the name of the Service that the manual says to publish under a member's address.
func (p pod) peerService() string {
	if p.Name == "quorate-0" {
		return "quorate-peers"
	}
	return strings.Replace(p.Name, "quorate", "quorate-peers", 1)
}
