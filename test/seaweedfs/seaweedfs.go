// Package seaweedfs runs a real S3 server for tests, on loopback and with fixed keys.
package seaweedfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"quorate/deploy/sandbox/ports"
	"quorate/test/checkout"
	"quorate/test/child"
	"quorate/test/skip"
)

// The bucket that a server has, and the only keys that it accepts.
const (
	Bucket    = "backups"
	AccessKey = "quorate"
	SecretKey = "a-secret-of-the-tests"
)

// Server runs until the test ends.
type Server struct {
	Address         string // of its S3 port
	CredentialsFile string
}

// Location returns a store below a prefix, which is reached at an address: the server's, or a proxy's.
func (s *Server) Location(address, prefix string) string {
	return fmt.Sprintf("s3://%s/%s?endpoint=http://%s&credentials=%s", Bucket, prefix, address, s.CredentialsFile)
}

// Start installs SeaweedFS if that is needed, and returns when its bucket takes objects.
func Start(t testing.TB) *Server {
	t.Helper()
	skip.Needs(t, "SeaweedFS")
	program, dir := install(t), t.TempDir()
	s := &Server{CredentialsFile: filepath.Join(dir, "credentials")}
	identities := filepath.Join(dir, "s3.json")
	err := errors.Join(
		os.WriteFile(s.CredentialsFile, fmt.Appendf(nil, "[default]\naws_access_key_id = %s\naws_secret_access_key = %s\n", AccessKey, SecretKey), 0o600),
		os.WriteFile(identities, fmt.Appendf(nil, `{"identities": [{"name": "tests", "credentials": [{"accessKey": %q, "secretKey": %q}],
			"actions": ["Admin", "Read", "Write", "List"]}]}`, AccessKey, SecretKey), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	args := []string{
		"-logtostderr", "server", "-dir=" + dir, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none",
		"-master.volumeSizeLimitMB=256", "-volume.max=64", "-volume.minFreeSpace=64MiB",
		"-s3", "-s3.config=" + identities, "-s3.ip.bind=127.0.0.1", "-s3.port.iceberg=0", "-s3.iam=false",
		"-filer.localSocket=" + filepath.Join(dir, "filer.sock"), "-s3.localSocket=" + filepath.Join(dir, "s3.sock"),
	}
	for _, flag := range []string{"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc", "s3.port"} {
		port, err := ports.Free()
		if err != nil {
			t.Fatal(err)
		}
		args = append(args, fmt.Sprintf("-%s=%d", flag, port))
		s.Address = fmt.Sprint("127.0.0.1:", port) // the last one stays
	}
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, []string{"HOME=" + dir}, log, log
	ended, err := child.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		<-ended
	})
	if err := s.makeBucket(t.Context()); err != nil {
		text, _ := os.ReadFile(log.Name())
		t.Fatalf("SeaweedFS takes no object: %v\n%s", err, text[max(0, len(text)-4000):])
	}
	requireLoopback(t, cmd.Process.Pid)
	return s
}

func install(t testing.TB) (program string) {
	t.Helper()
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(filepath.Join(root, "test/seaweedfs/fetch.sh")).Output()
	switch exit, ended := errors.AsType[*exec.ExitError](err); {
	case ended && exit.ExitCode() == 3:
		skip.Because(t, skip.NoProgram, "%s", exit.Stderr)
	case ended:
		t.Fatalf("install SeaweedFS: %v\n%s", err, exit.Stderr)
	case err != nil:
		t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

func (s *Server) makeBucket(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	client, err := minio.New(s.Address, &minio.Options{Creds: credentials.NewStaticV4(AccessKey, SecretKey, ""), Region: "us-east-1", MaxRetries: 1})
	if err != nil {
		return err
	}
	for {
		if err = client.MakeBucket(ctx, Bucket, minio.MakeBucketOptions{}); err == nil || minio.ToErrorResponse(err).StatusCode == 409 {
			if _, err = client.PutObject(ctx, Bucket, "ready", strings.NewReader("ready"), 5, minio.PutObjectOptions{}); err == nil {
				return nil
			}
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// requireLoopback fails the test if a process has a socket at another address. A new release of
// SeaweedFS may open a port that no flag above names.
func requireLoopback(t testing.TB, pid int) {
	t.Helper()
	own := map[string]bool{}
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, name := range descriptors {
		if target, err := os.Readlink(name); err == nil {
			own[target] = true
		}
	}
	found := 0
	for _, table := range []string{"tcp", "tcp6", "udp", "udp6"} {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, table)) // IPv6 may be off
		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			if len(fields) < 10 || !own["socket:["+fields[9]+"]"] {
				continue
			}
			if found++; !strings.HasPrefix(fields[1], "0100007F:") {
				t.Fatalf("SeaweedFS has a socket at %s, as /proc/net/%s writes it", fields[1], table)
			}
		}
	}
	if found == 0 {
		t.Fatal("the sockets of SeaweedFS are not in /proc")
	}
}
