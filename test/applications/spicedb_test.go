package applications

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"
)

// spiceDB keeps permissions. It has a follower as its read replica, whose snapshot it asks whether a write has arrived.
type spiceDB struct {
	site
	api       api
	documents int
}

const spiceDBSchema = `definition user {}
definition document {
	relation viewer: user
	permission view = viewer
}`

func buildSpiceDB(t *testing.T) (program string) {
	var complaints strings.Builder
	cmd := exec.CommandContext(t.Context(), "./spicedb.sh")
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("build SpiceDB: %v\n%s", err, &complaints)
	}
	return strings.TrimSpace(string(out))
}

// install leaves the program running. replicated returns when the follower has its tables.
func (s *spiceDB) install(t *testing.T, program, readPort string, replicated func()) {
	common := []string{"--skip-release-check", "--datastore-engine=postgres", "--datastore-conn-uri=" + s.url()}
	s.run(t, program, append([]string{"datastore", "migrate", "head"}, common...)...)
	replicated()
	s.api = api{port: freePort(t), header: "Authorization", token: "Bearer " + password}
	s.serve(t, program, append([]string{"serve", "--telemetry-endpoint=", "--metrics-enabled=false", "--grpc-preshared-key=" + password,
		fmt.Sprint("--grpc-addr=127.0.0.1:", freePort(t)), "--http-enabled", fmt.Sprint("--http-addr=127.0.0.1:", s.api.port),
		"--datastore-read-replica-conn-uri=" + strings.Replace(s.url(), ":"+s.port+"/", ":"+readPort+"/", 1),
		// With its default pools it would take half of max_connections in each region.
		"--datastore-conn-pool-read-min-open=1", "--datastore-conn-pool-write-min-open=1", "--datastore-read-replica-conn-pool-read-min-open=1",
	}, common...)...)
	s.api.await(t, "/healthz")
	s.post(t, "/v1/schema/write", object{"schema": spiceDBSchema}, nil)
}

// revoke grants and revokes 100 permissions. A fully consistent check must see each change at once.
func (s *spiceDB) revoke(t *testing.T) {
	wrong := 0
	for range 100 {
		s.documents++
		document, subject := object{"objectType": "document", "objectId": fmt.Sprint(s.documents)}, object{"object": object{"objectType": "user", "objectId": "reader"}}
		for _, step := range []struct{ operation, want string }{{"OPERATION_TOUCH", "PERMISSIONSHIP_HAS_PERMISSION"}, {"OPERATION_DELETE", "PERMISSIONSHIP_NO_PERMISSION"}} {
			relationship := object{"resource": document, "relation": "viewer", "subject": subject}
			s.post(t, "/v1/relationships/write", object{"updates": []object{{"operation": step.operation, "relationship": relationship}}}, nil)
			var answer struct{ Permissionship string }
			s.post(t, "/v1/permissions/check", object{"consistency": object{"fullyConsistent": true}, "resource": document, "permission": "view", "subject": subject}, &answer)
			if answer.Permissionship != step.want {
				wrong++
			}
		}
	}
	if wrong > 0 {
		t.Errorf("%d of 200 checks have missed the write before them", wrong)
	}
}

func (s *spiceDB) post(t *testing.T, path string, body, answer any) {
	t.Helper()
	if err := s.api.call(t.Context(), http.MethodPost, path, body, answer); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}
