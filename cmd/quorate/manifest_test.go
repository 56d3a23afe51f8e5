package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"quorate/sidecar/host/config"
	"quorate/test/eventually"
)

// object is what the test reads in the objects of the Kubernetes manifest.
type object struct {
	Kind     string
	Metadata struct{ Name string }
	Data     map[string]string
	Spec     struct {
		PublishNotReady bool `yaml:"publishNotReadyAddresses"`
		Template        struct {
			Spec struct {
				InitContainers []container `yaml:"initContainers"`
				Containers     []container
			}
		}
	}
}

type container struct {
	Name     string
	Liveness struct {
		HTTPGet struct{ Path string } `yaml:"httpGet"`
	} `yaml:"livenessProbe"`
	Lifecycle struct {
		PreStop struct {
			Exec struct{ Command []string }
		} `yaml:"preStop"`
	}
}

// The pod's sidecar does not depend on its server, and the server outlives it. The probe and the
// hook run against a sidecar whose server is down.
func TestKubernetesManifest(t *testing.T) {
	text, err := os.ReadFile("../../deploy/kubernetes/region.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range regexp.MustCompile(`docs/\S+\.md`).FindAll(text, -1) {
		if _, err := os.Stat("../../" + string(page)); err != nil {
			t.Error(err)
		}
	}
	var cfg config.Config
	containers := map[string]container{}
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var o object
		if err := decoder.Decode(&o); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		switch pod := o.Spec.Template.Spec; o.Kind {
		case "ConfigMap":
			if cfg, err = config.Parse("region.yaml", []byte(o.Data["region.yaml"])); err != nil {
				t.Fatal(err)
			}
		case "Service":
			if !o.Spec.PublishNotReady {
				t.Errorf("Service %s has no endpoint while the server is down", o.Metadata.Name)
			}
		case "StatefulSet":
			if len(pod.InitContainers) > 0 {
				t.Fatalf("the sidecar waits for init container %s", pod.InitContainers[0].Name)
			}
			for _, c := range pod.Containers {
				containers[c.Name] = c
			}
		}
	}

	s := startSidecar(t, "postgres://postgres@127.0.0.1:1/app")
	s.await(containers["quorate"].Liveness.HTTPGet.Path)
	eventually.NoError(t, time.Minute, "the peer port is open", func(context.Context) error {
		conn, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", s.peer))
		if err == nil {
			conn.Close()
		}
		return err
	})
	_, peerPort, _ := net.SplitHostPort(cfg.Listen.Peer)
	hook := containers["postgres"].Lifecycle.PreStop.Exec.Command
	if len(hook) == 0 || !strings.Contains(hook[len(hook)-1], "/"+peerPort) {
		t.Fatalf("the server's preStop hook %q does not watch port %s", hook, peerPort)
	}
	hook[len(hook)-1] = strings.ReplaceAll(hook[len(hook)-1], peerPort, strconv.Itoa(s.peer))
	ended := make(chan error, 1)
	go func() { ended <- exec.CommandContext(t.Context(), hook[0], hook[1:]...).Run() }()
	select {
	case err := <-ended:
		t.Fatalf("the hook ended while the sidecar runs: %v", err)
	case <-time.After(500 * time.Millisecond):
	}
	s.end(syscall.SIGTERM)
	if err := <-ended; err != nil {
		t.Errorf("the hook: %v", err)
	}
}

func TestDockerExampleRestartsItsContainers(t *testing.T) {
	text, err := os.ReadFile("../../docs/guides/installation.md")
	if err != nil {
		t.Fatal(err)
	}
	runs := regexp.MustCompile(`(?m)^docker run (.*\\\n)*.*`).FindAllString(string(text), -1)
	if len(runs) != 2 {
		t.Fatalf("%d commands", len(runs))
	}
	for _, run := range runs {
		if !strings.Contains(run, "--restart unless-stopped") {
			t.Errorf("never restarted: %s", run)
		}
	}
}
