package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox/postgres"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
)

// Part says which processes of a region an operation is about.
type Part string

// The parts of a region.
const (
	Both     Part = ""
	Sidecar  Part = "sidecar"
	Postgres Part = "postgres"
)

const (
	answerTimeout = 60 * time.Second // for a started process to answer
	// recoveryTimeout is for a server that says that it starts up or recovers.
	recoveryTimeout = 10 * time.Minute
	stopTimeout     = 10 * time.Second // for a process asked to end
)

// region is one region's processes and files.
type region struct {
	*RegionDescription
	dir     string // its part of the sandbox's directory
	command []string
	spawner *spawner
	pages   pages
	server  *postgres.Server

	ordinaryRole bool // the sidecar's role is no superuser

	operating sync.Mutex // one start, stop, kill, wipe, pause or resume at a time

	mu      sync.Mutex // taken after operating, if both
	sidecar *process   // nil until started
	waits   string     // what keeps a start from going on; empty: nothing worth telling
	giveUp  func()     // ends the start that waits
}

func (r *region) logDir() string      { return filepath.Join(r.dir, "log") }
func (r *region) sidecarLog() string  { return filepath.Join(r.logDir(), "quorate.log") }
func (r *region) sidecarData() string { return filepath.Join(r.dir, "quorate") }
func (r *region) configFile() string  { return filepath.Join(r.dir, "region.yaml") }
func (r *region) pidFile() string     { return filepath.Join(r.dir, "sidecar.pid") }

// createdFile says that the replicated database was created: only once in a
// server's life, since the sidecar may at times have it under another name.
func (r *region) createdFile() string { return filepath.Join(r.dir, "database-created") }

// sidecarDSN returns a URL to the replicated database for the sidecar, which lies beside
// the server and uses its unix socket.
func (r *region) sidecarDSN(role string) string {
	u := url.URL{Scheme: "postgres", User: url.User(role), Host: r.Address("postgres"), Path: "/" + database}
	if dir := r.server.SocketDir(); dir != "" {
		u.Host, u.RawQuery = "", url.Values{"host": {dir}, "port": {strconv.Itoa(r.Ports["postgres"])}}.Encode()
	}
	return u.String()
}

func (r *region) process() *process {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sidecar
}

// clean ends what an earlier supervisor, killed itself, left running.
func (r *region) clean(ctx context.Context) error {
	return errors.Join(endRecorded(ctx, r.pidFile()), r.server.Kill(ctx))
}

// writeConfig writes the sidecar's configuration: other regions at the
// addresses of the relays that lead there.
func (r *region) writeConfig(d *Description, binDir, otlp string) error {
	listen := map[string]string{"admin": r.Address("admin"), "nats": r.Address("nats"), "postgres": r.Address("gateway")}
	if r.HasDatabase() {
		listen["postgres_read"] = r.Address("gateway_read")
	}
	for _, p := range purposes {
		listen[p.name] = r.Address(p.name)
	}
	if d.TLS {
		listen["probes"] = r.Address("probes")
	}
	var regions []map[string]any
	for _, other := range d.Regions {
		entry := map[string]any{"name": other.Name}
		if other.Kind != "" {
			entry["kind"] = other.Kind
		}
		for _, p := range purposes {
			if other.Name == r.Name {
				entry[p.regionKey] = r.Address(p.name)
			} else {
				entry[p.regionKey] = address(d.Relays[p.name][r.Name+">"+other.Name])
			}
		}
		if other.Kind == KindGateway {
			delete(entry, "nats_route")
		}
		regions = append(regions, entry)
	}
	consensus := map[string]any{}
	if d.Phase1 != 0 {
		consensus["phase1_quorum"] = d.Phase1
	}
	if d.Phase2 != 0 {
		consensus["phase2_quorum"] = d.Phase2
	}
	server := map[string]any{"dsn": r.sidecarDSN("postgres"), "bin_dir": binDir, "scratch_databases": config.DevelopmentScratch()}
	settings := map[string]any{
		"cluster":          d.Cluster,
		"region":           r.Name,
		"data_dir":         r.sidecarData(),
		"postgres":         server,
		"listen":           listen,
		"regions":          regions,
		"preferred_leader": d.Regions[0].Name,
		"tracing":          map[string]any{"otlp": otlp},
		"feed":             map[string]any{"enabled": d.Feed},
		"consensus":        consensus,
		"enforce_pg_hba":   true,
		"tls":              map[string]any{"insecure": true},
	}
	if d.TLS {
		files := certificateFiles(filepath.Dir(r.dir), r.Name)
		settings["tls"] = map[string]any{"ca": files.CA, "cert": files.Cert, "key": files.Key}
	}
	if d.Backup {
		section, err := d.backupSettings(filepath.Dir(r.dir))
		if err != nil {
			return fmt.Errorf("prepare backups: %w", err)
		}
		settings["backup"] = section
	}
	if d.OrdinaryRole {
		server["dsn"], server["superuser"] = r.sidecarDSN(sidecarRole), "postgres"
	}
	if d.DurabilityRegions != nil {
		settings["durability_regions"] = *d.DurabilityRegions
	}
	if !r.HasDatabase() {
		delete(settings, "postgres")
	}
	for _, key := range slices.Sorted(maps.Keys(d.Settings)) {
		of, name, one := strings.Cut(key, ":")
		if !one {
			name = key
		} else if of != r.Name {
			continue
		}
		var value any // as it would stand in the file: a list, say
		if err := yaml.Unmarshal([]byte(d.Settings[key]), &value); err != nil {
			return fmt.Errorf("setting %s: %w", key, err)
		}
		section, setting, nested := strings.Cut(name, ".")
		if !nested {
			settings[name] = value
			continue
		}
		in, _ := settings[section].(map[string]any)
		if in == nil {
			in = map[string]any{}
			settings[section] = in
		}
		in[setting] = value
	}
	b, err := yaml.Marshal(settings)
	if err != nil {
		return err
	}
	const head = "# Written by paxosctl dev at every start of the sandbox.\n# Other regions' addresses are those of relays.\n"
	return os.WriteFile(r.configFile(), append([]byte(head), b...), 0o644)
}

// start starts whatever of the region does not run, and returns when it
// answers.
func (r *region) start(ctx context.Context) error {
	r.operating.Lock()
	defer r.operating.Unlock()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	patient, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	r.server.Recovering = func(says string) { r.setWaits("PostgreSQL is not ready: "+says, cancel) }
	err := r.startPostgres(patient)
	r.setWaits("", nil)
	if err != nil {
		return fmt.Errorf("start PostgreSQL of %s: %w", r.Name, err)
	}
	ctx, cancel = context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	if err := r.startSidecar(ctx); err != nil {
		return fmt.Errorf("start the sidecar of %s: %w", r.Name, err)
	}
	return nil
}

func (r *region) setWaits(what string, giveUp func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waits, r.giveUp = what, giveUp
}

// waitsFor returns what keeps a start of the region from going on, if that is worth telling.
func (r *region) waitsFor() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.waits
}

// endWaiting has a start fail that waits for a server's recovery, which may take minutes.
func (r *region) endWaiting() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.giveUp != nil {
		r.giveUp()
	}
}

func (r *region) startPostgres(ctx context.Context) error {
	if !r.HasDatabase() {
		return nil
	}
	if _, ok := r.server.Running(); !ok {
		if err := r.launchPostgres(ctx); err != nil {
			return err
		}
	} else if _, err := os.Stat(r.createdFile()); err == nil { // otherwise its first start was interrupted
		return nil
	}
	if err := r.prepareRoles(ctx); err != nil {
		return fmt.Errorf("prepare the roles: %w", err)
	}
	if _, err := os.Stat(r.createdFile()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := r.createDatabase(ctx); err != nil {
		return fmt.Errorf("create database %s: %w", database, err)
	}
	return os.WriteFile(r.createdFile(), nil, 0o644)
}

func (r *region) launchPostgres(ctx context.Context) error {
	if err := r.server.Kill(ctx); err != nil { // backends that outlived their postmaster
		return err
	}
	if err := r.server.Init(ctx); err != nil {
		return err
	}
	_, err := r.server.Start(ctx)
	return err
}

// makeSidecarRole is in docs/guides/security.md too, for PostgreSQL 15. From 16 on the
// membership itself says that nothing is inherited.
const makeSidecarRole = `DO $$ BEGIN
	IF to_regrole('` + sidecarRole + `') IS NULL THEN
		CREATE ROLE ` + sidecarRole + ` LOGIN REPLICATION NOINHERIT;
		GRANT postgres TO ` + sidecarRole + `;
		GRANT SET ON PARAMETER lc_messages TO ` + sidecarRole + `;
		IF current_setting('server_version_num')::int >= 170000 THEN
			GRANT SET ON PARAMETER event_triggers TO ` + sidecarRole + `;
		END IF;
	END IF; END $$`

// prepareRoles gives the role postgres a password if it has none, and makes the sidecar's
// role if it has one of its own.
func (r *region) prepareRoles(ctx context.Context) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var has bool
	if err := conn.QueryRow(ctx, "SELECT rolpassword IS NOT NULL FROM pg_authid WHERE rolname = 'postgres'").Scan(&has); err != nil {
		return err
	}
	if !has {
		// What is sent together would be logged together, so the setting goes first.
		for _, sql := range []string{"SET log_statement = none; SET log_min_duration_statement = -1", "ALTER ROLE postgres PASSWORD '" + gatewayVerifier + "'"} {
			if _, err := conn.Exec(ctx, sql); err != nil {
				return err
			}
		}
	}
	if r.ordinaryRole {
		_, err = conn.Exec(ctx, makeSidecarRole)
	}
	return err
}

// connect opens a session that waits for no sidecar.
func (r *region) connect(ctx context.Context) (*pgx.Conn, error) {
	return pgx.Connect(ctx, r.server.DSN("postgres")+"?synchronous_commit=local&default_transaction_read_only=off")
}

func (r *region) createDatabase(ctx context.Context) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var exists bool
	if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)", database).Scan(&exists); err != nil || exists {
		return err
	}
	_, err = conn.Exec(ctx, "CREATE DATABASE "+pgx.Identifier{database}.Sanitize())
	return err
}

func (r *region) startSidecar(ctx context.Context) error {
	p := r.process()
	if !p.running() {
		cmd := exec.Command(r.command[0], append(r.command[1:], "run", "--config", r.configFile())...)
		cmd.Dir = r.dir
		// Jaeger names and colours spans by their service. It suspects the clock of a span that outlasts its parent, unless
		// both have one address. The user's own variables come later, and so count.
		cmd.Env = append([]string{"OTEL_SERVICE_NAME=quorate-" + r.Name, "OTEL_RESOURCE_ATTRIBUTES=ip=127.0.0.1,host.ip=127.0.0.1"}, cmd.Environ()...)
		var err error
		if p, err = launch(r.spawner, cmd, r.sidecarLog(), r.pidFile()); err != nil {
			return err
		}
		r.mu.Lock()
		r.sidecar = p
		r.mu.Unlock()
	}
	if p.paused() {
		return nil // paused on purpose: it runs, and cannot answer
	}
	for {
		if _, err := r.health(ctx); err == nil {
			return nil
		} else if ctx.Err() != nil {
			return fmt.Errorf("it does not answer on %s: %w\n%s", r.Address("admin"), err, logTail(r.sidecarLog()))
		}
		select {
		case <-p.done:
			return fmt.Errorf("it ended: %v\n%s", p.err, logTail(r.sidecarLog()))
		case <-ctx.Done():
		case <-time.After(25 * time.Millisecond):
		}
	}
}

// health is what a sidecar answers.
type health struct {
	Region  string   `json:"region"`
	Members []string `json:"members"` // the regions that belong to the cluster
	admin.RegionStatus
}

// health asks the sidecar. One that is up but not healthy answers too, with any
// HTTP status.
func (r *region) health(ctx context.Context) (page health, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.pages.scheme+"://"+r.Address("admin")+"/status", nil)
	if err != nil {
		return page, err
	}
	res, err := r.pages.client.Do(req)
	if err != nil {
		return page, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body) // to its end, or the connection would not be kept
	if err == nil {
		err = json.Unmarshal(body, &page)
	}
	if err != nil {
		return page, fmt.Errorf("the answer of %s, %s, is no status: %w", req.URL, res.Status, err)
	}
	if page.Region != r.Name {
		return page, fmt.Errorf("%s is answered by region %q", req.URL, page.Region)
	}
	return page, nil
}

// stop ends the region's processes in good order, within bounds.
func (r *region) stop(ctx context.Context) error {
	r.operating.Lock()
	defer r.operating.Unlock()
	patient, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	r.process().stop(patient)
	if err := errors.Join(r.stopPostgres(ctx), forget(r.pidFile())); err != nil {
		return fmt.Errorf("stop %s: %w", r.Name, err)
	}
	return nil
}

// stopPostgres tries SIGINT (fast), then SIGQUIT (immediate), then SIGKILL.
func (r *region) stopPostgres(ctx context.Context) error {
	if r.server.Paused() {
		if err := r.server.Resume(); err != nil {
			return err
		}
	}
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGQUIT} {
		patient, cancel := context.WithTimeout(ctx, stopTimeout)
		err := r.server.Stop(patient, sig)
		cancel()
		if err == nil {
			break
		}
	}
	return r.server.Kill(ctx) // of what did not heed, or had no pid file yet
}

// kill ends processes as a crash would, and returns when they are gone.
func (r *region) kill(ctx context.Context, part Part) error {
	r.endWaiting()
	r.operating.Lock()
	defer r.operating.Unlock()
	return r.killHeld(ctx, part)
}

func (r *region) killHeld(ctx context.Context, part Part) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	p := r.process()
	if part != Postgres && p.running() {
		// Sent now, waited for below: both parts die together.
		_ = syscall.Kill(p.pid, syscall.SIGKILL)
	}
	if part != Sidecar {
		if err := r.server.Kill(ctx); err != nil {
			return fmt.Errorf("kill PostgreSQL of %s: %w", r.Name, err)
		}
	}
	if part != Postgres {
		p.kill()
		return forget(r.pidFile())
	}
	return nil
}

// signalPostgres ends the server by a signal, and returns when it is gone.
func (r *region) signalPostgres(ctx context.Context, sig syscall.Signal) error {
	r.operating.Lock()
	defer r.operating.Unlock()
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if err := r.server.Stop(ctx, sig); err != nil {
		return fmt.Errorf("end PostgreSQL of %s by %v: %w", r.Name, sig, err)
	}
	return nil
}

// pause stops the sidecar, or the server, and returns when it stands still.
func (r *region) pause(ctx context.Context, part Part) error {
	r.operating.Lock()
	defer r.operating.Unlock()
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if part == Postgres {
		if err := r.server.Pause(ctx); err != nil {
			return fmt.Errorf("pause PostgreSQL of %s: %w", r.Name, err)
		}
		return nil
	}
	if err := r.process().pause(ctx); err != nil {
		return fmt.Errorf("pause the sidecar of %s: %w", r.Name, err)
	}
	return nil
}

// resume continues whatever of the part was paused.
func (r *region) resume(part Part) error {
	r.operating.Lock()
	defer r.operating.Unlock()
	if part == Postgres || r.server.Paused() {
		if err := r.server.Resume(); err != nil {
			return fmt.Errorf("resume PostgreSQL of %s: %w", r.Name, err)
		}
	}
	if part == Postgres {
		return nil
	}
	if err := r.process().resume(); err != nil {
		return fmt.Errorf("resume the sidecar of %s: %w", r.Name, err)
	}
	return nil
}

// wipe kills the region and destroys its data. Its configuration, ports and
// logs stay.
func (r *region) wipe(ctx context.Context) error {
	r.endWaiting()
	r.operating.Lock()
	defer r.operating.Unlock()
	if err := r.killHeld(ctx, Both); err != nil {
		return err
	}
	// The mark goes first: a wipe broken off makes the database be looked for.
	for _, path := range []string{r.createdFile(), r.sidecarData(), r.server.DataDir()} {
		if err := os.RemoveAll(path); err != nil {
			return fmt.Errorf("wipe %s: %w", r.Name, err)
		}
	}
	return nil
}

func forget(file string) error {
	if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
