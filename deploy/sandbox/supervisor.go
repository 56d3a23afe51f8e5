package sandbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"quorate/deploy/jaeger"
	"quorate/deploy/sandbox/postgres"
	"quorate/sidecar/host/config"
)

const (
	regionsDefault = 5
	clusterName    = "demo"
	// waitingSaidEvery is how often at most it is told what is waited for.
	waitingSaidEvery = 3 * time.Second
)

// readyTimeout bounds how long a sandbox may take to have a leader and all regions caught up; a
// resumed one may have much to catch up with. Tests shorten it.
var readyTimeout = 3 * time.Minute

// ErrLate says that a sandbox takes writes, but that a region has not caught up in time. What keeps
// it may be mended only while the sandbox runs.
var ErrLate = errors.New("the sandbox runs, but not all of it is ready")

// ErrRunning says that a supervisor runs this sandbox already.
var ErrRunning = errors.New("the sandbox is running already")

// Supervisor runs one sandbox in this process. Its methods are safe for
// concurrent use.
type Supervisor struct {
	dir          string
	description  *Description
	binDir       string
	lock         *os.File
	spawner      *spawner
	network      *network
	regions      []*region
	jaeger       *process
	jaegerServer jaeger.Server
	jaegerHasUI  atomic.Bool
	progress     func(string)
	control      *control

	startOnce sync.Once
	started   chan struct{} // closed when the first Start is over
	startErr  error         // of that Start; read after started

	life     context.Context // ends when Down begins: nothing is started any more
	endLife  context.CancelFunc
	downOnce sync.Once
	downErr  error
	down     chan struct{} // closed when all is down
}

// New takes the directory, ends what an earlier supervisor may have left,
// chooses ports, writes every configuration, opens the relays, and answers on
// the control socket. It starts no region. The caller owes a Down.
func New(ctx context.Context, o Options) (_ *Supervisor, err error) {
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("make the sandbox's directory: %w", err)
	}
	s := &Supervisor{dir: dir, progress: o.Progress, started: make(chan struct{}), down: make(chan struct{})}
	s.life, s.endLife = context.WithCancel(context.Background())
	if s.progress == nil {
		s.progress = func(string) {}
	}
	if s.lock, err = takeLock(dir); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			s.release()
		}
	}()
	if s.binDir = o.PostgresBin; s.binDir == "" {
		if s.binDir, err = postgres.BinDir(); err != nil {
			return nil, err
		}
	}
	command, err := quorateCommand(o.QuorateBin)
	if err != nil {
		return nil, err
	}
	if s.description, err = describe(dir, o); err != nil {
		return nil, err
	}
	d := s.description
	s.spawner = newSpawner()
	s.regions = regionsOf(dir, d)
	for _, r := range s.regions {
		r.command, r.spawner = command, s.spawner
		r.server.BinDir = s.binDir
		r.server.Settings = maps.Clone(o.PostgresSettings)
		if o.Wear != nil {
			own := *o.Wear
			own.Seed += r.Name
			r.server.Wear = &own
		}
		r.server.Spawn = func(cmd *exec.Cmd) error { return s.spawner.start(cmd, syscall.SIGQUIT) }
	}
	if err := s.clean(ctx); err != nil {
		return nil, err
	}
	changed, err := d.assignPorts()
	if err != nil {
		return nil, err
	}
	for _, c := range changed {
		s.progress(c)
	}
	if d.TLS {
		if err := d.certify(dir); err != nil {
			return nil, fmt.Errorf("make certificates: %w", err)
		}
	}
	asked, err := d.pages(dir)
	if err != nil {
		return nil, err
	}
	for _, r := range s.regions {
		r.pages = asked
		r.server.Port = r.Ports["postgres"]
		if err := s.prepare(r); err != nil {
			return nil, fmt.Errorf("prepare %s: %w", r.Name, err)
		}
	}
	// What no sidecar starts with must not be recorded: it would stay for later starts.
	if _, err := config.Load(s.regions[0].configFile()); err != nil {
		return nil, err
	}
	if err := d.save(dir); err != nil {
		return nil, fmt.Errorf("record the sandbox: %w", err)
	}
	if d.Jaeger {
		if s.jaegerServer, err = jaeger.Find(ctx, s.progress); err != nil {
			return nil, err
		}
	}
	if s.network, err = newNetwork(d); err != nil {
		return nil, err
	}
	if s.control, err = serveControl(s); err != nil {
		return nil, err
	}
	return s, nil
}

// regionsOf returns the regions with their places, and without the means to
// start them.
func regionsOf(dir string, d *Description) []*region {
	var regions []*region
	for _, rd := range d.Regions {
		regions = append(regions, &region{
			RegionDescription: rd,
			dir:               filepath.Join(dir, rd.Name),
			server:            &postgres.Server{Dir: filepath.Join(d.PostgresRoot, rd.Name, "postgres")},
			ordinaryRole:      d.OrdinaryRole,
		})
	}
	return regions
}

// prepare makes a region's directories and writes its configuration.
func (s *Supervisor) prepare(r *region) error {
	for _, dir := range []string{r.dir, r.logDir(), filepath.Dir(r.server.Dir)} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	// One place for the region's logs, wherever the server's directory is.
	link := filepath.Join(r.logDir(), "postgres.log")
	if at, err := os.Readlink(link); err != nil || at != r.server.LogFile() {
		if err := forget(link); err != nil {
			return err
		}
		if err := os.Symlink(r.server.LogFile(), link); err != nil {
			return err
		}
	}
	return r.writeConfig(s.description, s.binDir, s.otlp())
}

// otlp returns where the sidecars' traces go, empty if nowhere.
func (s *Supervisor) otlp() string {
	if s.description.Jaeger {
		return "http://" + address(s.description.JaegerPorts["otlp"])
	}
	return s.description.OTLP
}

// clean ends what an earlier supervisor left.
func (s *Supervisor) clean(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	errs := []error{endRecorded(ctx, s.jaegerPIDFile())}
	for _, r := range s.regions {
		errs = append(errs, r.clean(ctx))
	}
	return errors.Join(errs...)
}

func quorateCommand(bin string) ([]string, error) {
	if bin == "" {
		bin = os.Getenv("QUORATE_BIN")
	}
	if bin == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, err
		}
		bin = filepath.Join(filepath.Dir(self), "quorate")
	}
	bin, err := filepath.Abs(bin)
	if err != nil {
		return nil, err
	}
	if _, err := exec.LookPath(bin); err != nil {
		return nil, fmt.Errorf("quorate binary not found: %w (build it with `make build`, or give its path in --quorate or QUORATE_BIN)", err)
	}
	return []string{bin}, nil
}

func takeLock(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "sandbox.lock"), os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("%w in %s", ErrRunning, dir)
		}
		return nil, fmt.Errorf("lock %s: %w", dir, err)
	}
	return f, nil
}

// Start starts everything that does not run, all regions at once, and returns
// when each process answers.
func (s *Supervisor) Start(ctx context.Context) error {
	err := s.start(ctx)
	s.startOnce.Do(func() {
		s.startErr = err
		close(s.started)
	})
	return err
}

func (s *Supervisor) start(ctx context.Context) error {
	ctx, cancel := s.whileUp(ctx)
	defer cancel()
	if s.description.Jaeger {
		s.progress("starting Jaeger")
		if err := s.startJaeger(ctx); err != nil {
			return fmt.Errorf("start Jaeger: %w", err)
		}
	}
	s.progress(fmt.Sprintf("starting %d regions", len(s.regions)))
	errs := make([]error, len(s.regions))
	var starting sync.WaitGroup
	for i, r := range s.regions {
		starting.Go(func() { errs[i] = r.start(ctx) })
	}
	started := make(chan error, 1)
	go func() {
		starting.Wait()
		started <- errors.Join(errs...)
	}()
	return tellWaiting(started, s.progress, func() string {
		var waiting waits
		for _, r := range s.regions {
			if what := r.waitsFor(); what != "" {
				waiting.add(r.Name, what)
			}
		}
		return waiting.String()
	})
}

// Down ends every process and lets go of the directory. Data stays. Its bounds
// are its own: it takes no context, since nothing may be left behind.
func (s *Supervisor) Down() error {
	s.downOnce.Do(func() {
		s.endLife()
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		errs := make([]error, len(s.regions))
		var stopping sync.WaitGroup
		for i, r := range s.regions {
			stopping.Go(func() { errs[i] = r.stop(ctx) })
		}
		stopping.Wait()
		s.stopJaeger() // last: the sidecars send it what they have left
		s.downErr = errors.Join(errs...)
		s.release()
		close(s.down)
	})
	return s.downErr
}

// whileUp returns a context that ends with ctx or when the sandbox goes down.
func (s *Supervisor) whileUp(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(s.life, func() { cancel(errors.New("the sandbox is being stopped")) })
	return ctx, func() { stop(); cancel(nil) }
}

// Done is closed when the sandbox is down, whoever asked for it.
func (s *Supervisor) Done() <-chan struct{} { return s.down }

// release lets go of what is no process.
func (s *Supervisor) release() {
	s.endLife()
	if s.network != nil {
		s.network.close()
	}
	if s.spawner != nil {
		s.spawner.close()
	}
	if s.control != nil {
		s.control.close()
	}
	s.lock.Close()
}

func (s *Supervisor) region(name string) (*region, error) {
	for _, r := range s.regions {
		if r.Name == name {
			return r, nil
		}
	}
	_, err := s.description.Region(name)
	return nil, err
}

// StartRegion starts whatever of a region does not run and returns when it
// answers; it does not wait until the region has caught up.
func (s *Supervisor) StartRegion(ctx context.Context, name string) error {
	r, err := s.region(name)
	if err != nil {
		return err
	}
	ctx, cancel := s.whileUp(ctx)
	defer cancel()
	return r.start(ctx)
}

// Kill ends a region's processes with SIGKILL and returns when they are gone.
func (s *Supervisor) Kill(ctx context.Context, name string, part Part) error {
	r, err := s.region(name)
	if err != nil {
		return err
	}
	return r.kill(ctx, part)
}

// Pause stops the sidecar (Both is taken as Sidecar) or the server of a region
// and returns when it stands still.
func (s *Supervisor) Pause(ctx context.Context, name string, part Part) error {
	r, err := s.region(name)
	if err != nil {
		return err
	}
	return r.pause(ctx, part)
}

// Resume undoes Pause.
func (s *Supervisor) Resume(_ context.Context, name string, part Part) error {
	r, err := s.region(name)
	if err != nil {
		return err
	}
	return r.resume(part)
}

// Partition cuts the regions off from all others, in both directions, and
// returns when nothing passes any more. Regions named in one call still reach
// each other. Later calls add.
func (s *Supervisor) Partition(_ context.Context, names ...string) error {
	return s.network.partition(names)
}

// Silence keeps back whatever one region sends to another, which can still
// answer it, until Heal.
func (s *Supervisor) Silence(_ context.Context, from, to string) error {
	return s.network.silence(from, to)
}

// SetRate limits what a region exchanges with each other one to so many bytes a
// second in each direction; 0 is no limit.
func (s *Supervisor) SetRate(_ context.Context, name string, bytesPerSecond int64) error {
	return s.network.setRate(name, bytesPerSecond)
}

// Carried returns how many bytes the regions have sent each other.
func (s *Supervisor) Carried() (bytes uint64) {
	for _, r := range s.network.relays {
		bytes += r.Carried()
	}
	return bytes
}

// ResetConnections breaks off every connection between a region and the others,
// with what is on its way.
func (s *Supervisor) ResetConnections(_ context.Context, name string) error {
	return s.network.reset(name)
}

// StopPostgres ends a region's server by signal (SIGINT fast, SIGQUIT immediate)
// and returns when it is gone.
func (s *Supervisor) StopPostgres(ctx context.Context, name string, sig syscall.Signal) error {
	r, err := s.region(name)
	if err != nil {
		return err
	}
	return r.signalPostgres(ctx, sig)
}

// Heal takes the regions, all if none is named, out of every partition.
func (s *Supervisor) Heal(_ context.Context, names ...string) error { return s.network.heal(names) }

// Wipe kills a region and destroys its data.
func (s *Supervisor) Wipe(ctx context.Context, name string) error {
	r, err := s.region(name)
	if err != nil {
		return err
	}
	return r.wipe(ctx)
}
