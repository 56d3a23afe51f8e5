package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

const (
	protocol = 1
	level    = 3 // of images: see snapshot.proto
)

// ServerConfig configures the sending side.
type ServerConfig struct {
	ClusterID   string
	Source      Source
	BinDir      string // directory of PostgreSQL's programs, of the server's version: pg_dump is needed; "" if Exported names it
	Publication string // this publication is not copied; default "quorate"
	ImagesMax   int    // open at the same time, default 2
	PartBytes   int64  // a larger table is sent in several parts, default 64 MiB
	Logger      *slog.Logger

	// HoldSchemaChanges keeps replay from changing the schema or emptying tables, until release is called.
	// It is called before Source.Open, for a protected image and for Rows. Nil: the database has no replay.
	HoldSchemaChanges func() (release func())

	partPages int64
	breakMax  time.Duration // tests shorten it
}

// Server sends images. It is a gRPC service on the port for other sidecars.
type Server struct {
	snapshotpb.UnimplementedSnapshotServer
	cfg ServerConfig

	protectNext atomic.Bool // an image was voided, and no protected one has opened since

	mu     sync.Mutex
	open   int // streams of Open
	images map[uint64]*image
	last   uint64
	rows   int // streams of Rows
}

// image is an open image of one database. Only its fields completed and idle change after creation.
type image struct {
	exported *Exported
	manifest *snapshotpb.Manifest
	queries  []partQuery
	types    map[string]typeForm
	ctx      context.Context // ends with the image
	fetches  sync.WaitGroup

	life      *lifetime   // of the first database's image
	further   []*image    // of the first database's image
	database  string      // the name of a further database
	completed atomic.Bool // of a further database

	protected bool
	locked    *lockedTables // nil unless it is protected, and clients write

	mu   sync.Mutex
	idle []*pgx.Conn // connections that use the snapshot
}

// NewServer returns a server for the images of cfg.Source.
func NewServer(cfg ServerConfig) (*Server, error) {
	var errs []error
	if cfg.ClusterID == "" {
		errs = append(errs, errors.New("ClusterID: missing"))
	}
	if cfg.Source == nil {
		errs = append(errs, errors.New("Source: missing"))
	}
	if cfg.Publication == "" {
		cfg.Publication = "quorate"
	}
	if cfg.ImagesMax == 0 {
		cfg.ImagesMax = 2
	}
	if cfg.PartBytes == 0 {
		cfg.PartBytes = 64 << 20
	}
	cfg.breakMax = cmp.Or(cfg.breakMax, BreakMax)
	const blockBytes = 8192
	cfg.partPages = max(1, cfg.PartBytes/blockBytes)
	if cfg.HoldSchemaChanges == nil {
		cfg.HoldSchemaChanges = func() func() { return func() {} }
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, fmt.Errorf("snapshot server: %w", err)
	}
	// A receiver that returns after this process has restarted must not find another image under its number.
	return &Server{cfg: cfg, images: make(map[uint64]*image), last: rand.Uint64N(1<<40) * 1000}, nil
}

// Register adds the service to a gRPC server.
func (s *Server) Register(r grpc.ServiceRegistrar) { snapshotpb.RegisterSnapshotServer(r, s) }

// admit refuses requests from another cluster, or with another protocol version.
func (s *Server) admit(req interface {
	GetClusterId() string
	GetProtocol() uint32
}) error {
	if id := req.GetClusterId(); id != s.cfg.ClusterID {
		return status.Errorf(codes.PermissionDenied, "this sidecar belongs to cluster %q, not %q: check the peers' addresses", s.cfg.ClusterID, id)
	}
	if p := req.GetProtocol(); p != protocol {
		return status.Errorf(codes.FailedPrecondition, "snapshot protocol %d asked for, this sidecar speaks %d: run the same version in both regions", p, protocol)
	}
	return nil
}

// Sending returns how many images are open.
func (s *Server) Sending() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open
}

// Open implements the service.
func (s *Server) Open(req *snapshotpb.OpenRequest, stream grpc.ServerStreamingServer[snapshotpb.Manifest]) error {
	return s.serveImage(forRegion(stream.Context()), req, stream)
}

// serveImage opens an image, and keeps it until the receiver ends the call, or releases it.
func (s *Server) serveImage(call context.Context, req *snapshotpb.OpenRequest, stream grpc.ServerStreamingServer[snapshotpb.Manifest]) error {
	if err := s.admit(req); err != nil {
		return err
	}
	s.makeRoom(call, req.Receiver)
	// Limiting the number of images limits the connections and the age of snapshots.
	s.mu.Lock()
	if s.open >= s.cfg.ImagesMax {
		s.mu.Unlock()
		return status.Errorf(codes.ResourceExhausted, "%d images are being sent already", s.cfg.ImagesMax)
	}
	s.last++
	id := s.last
	s.open++
	s.mu.Unlock()
	ctx, end := context.WithCancelCause(context.WithoutCancel(call))
	life := &lifetime{receiver: req.Receiver, end: end, returned: make(chan context.Context), closed: make(chan struct{})}
	defer func() {
		s.mu.Lock()
		s.open--
		s.mu.Unlock()
		close(life.closed)
	}()
	cancel := func() { end(errGivenUp) }
	defer cancel()
	outlastCall := context.AfterFunc(call, cancel)
	protected, release := s.protectNext.Load(), func() {}
	if protected {
		release = s.cfg.HoldSchemaChanges()
	}
	defer func() { release() }()
	exported, err := s.cfg.Source.Open(ctx)
	if err != nil {
		return statusOf(fmt.Errorf("open an image: %w", err))
	}
	defer exported.Release()
	img := s.newImage(ctx, id, exported, protected)
	img.life, img.manifest.Resumable = life, life.receiver != ""
	defer func() {
		cancel()
		for _, one := range img.all() {
			s.close(one)
		}
	}()
	if err = s.prepare(ctx, img); err == nil {
		err = s.prepareFurther(ctx, img)
	}
	if err != nil {
		return s.voided(ctx, protected, err)
	}
	if protected {
		s.protectNext.Store(false)
	}
	s.mu.Lock()
	for _, one := range img.all() {
		s.images[one.manifest.Image] = one
	}
	s.mu.Unlock()
	s.cfg.Logger.Info("sending an image to another region", "image", id, "slot", exported.Slot, "databases", len(img.all()), "tables", len(img.manifest.Tables), "parts", len(img.manifest.Parts), "protected", protected)
	if err := stream.Send(img.manifest); err != nil {
		return err
	}
	outlastCall()
	err = s.keep(call, img, &release)
	end(err) // Hold passes it on
	return err
}

func (s *Server) newImage(ctx context.Context, id uint64, exported *Exported, protected bool) *image {
	return &image{exported: exported, ctx: ctx, protected: protected, manifest: &snapshotpb.Manifest{Protocol: protocol, Level: level, Image: id, ClusterId: s.cfg.ClusterID,
		Slot: exported.Slot, Base: exported.Base, Shards: exported.Shards, Earlier: exported.Earlier, Incarnation: exported.Incarnation}}
}

// all returns the image, and those of its further databases.
func (img *image) all() []*image { return append([]*image{img}, img.further...) }

// prepare makes the image of one database ready to be fetched.
func (s *Server) prepare(ctx context.Context, img *image) (err error) {
	if err = s.survey(ctx, img); err == nil && img.protected && img.exported.Writable {
		img.locked, err = s.lockTables(ctx, img)
	}
	return err
}

// close ends the sessions of an image whose context has ended.
func (s *Server) close(img *image) {
	s.mu.Lock()
	delete(s.images, img.manifest.Image) // from here on no new fetch can begin
	s.mu.Unlock()
	img.fetches.Wait()
	img.locked.release()
	img.disconnect()
}

// survey fills in the manifest of an image.
func (s *Server) survey(ctx context.Context, img *image) error {
	conn, err := img.conn(ctx)
	if err != nil {
		return err
	}
	look := &survey{conn: conn, m: img.manifest, cfg: &s.cfg}
	if img.types, err = readTypeForms(ctx, conn); err == nil {
		img.queries, err = look.run(ctx)
	}
	if err == nil {
		err = unlock(ctx, conn) // pg_dump needs other locks before the connection goes on
	}
	if err == nil {
		img.manifest.Ordered, err = s.dumpInOrder(ctx, img, look.ordered)
	}
	if err == nil {
		img.manifest.MemberArchive, err = s.dumpMembers(ctx, img, look.extensions)
	}
	if err != nil {
		pgsession.Close(conn)
		return err
	}
	img.put(conn)
	return nil
}

// use returns an open image, and keeps it open until the returned function is called.
func (s *Server) use(id uint64) (*image, func(), error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	img := s.images[id]
	if img == nil || img.ctx.Err() != nil || img.completed.Load() {
		return nil, nil, status.Errorf(codes.NotFound, "image %d is not open", id)
	}
	img.fetches.Add(1)
	return img, img.fetches.Done, nil
}

// Fetch implements the service.
func (s *Server) Fetch(req *snapshotpb.FetchRequest, stream grpc.ServerStreamingServer[snapshotpb.Chunk]) error {
	img, done, err := s.use(req.Image)
	if err != nil {
		return err
	}
	defer done()
	if int(req.Part) > len(img.queries) {
		return status.Errorf(codes.InvalidArgument, "image %d has %d parts, not %d", req.Image, len(img.queries), req.Part)
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	defer context.AfterFunc(img.ctx, cancel)()
	var refused error // by the receiver, which is no fault of the image
	w := &chunkWriter{part: req.Part, zstd: req.Zstd, skip: prefix{req.HasChunks, req.HasDigest}, send: func(c *snapshotpb.Chunk) error {
		refused = stream.Send(c)
		return refused
	}}
	rows, err := s.writePart(ctx, img, req.Part, w)
	switch {
	case w.differs:
		return errReadAnew
	case refused != nil:
		return statusOf(refused)
	case err != nil:
		return s.voided(ctx, img.protected, img.named(err))
	}
	return w.close(rows)
}

// writePart returns the number of the part's rows.
func (s *Server) writePart(ctx context.Context, img *image, part uint32, w io.Writer) (rows uint64, err error) {
	switch {
	case part == 0 && img.locked != nil:
		_, err = w.Write(img.locked.schema.Bytes())
		return 0, err
	case part == 0:
		return 0, s.writeSchema(ctx, img, w)
	case img.locked != nil:
		rows, err = img.locked.read(ctx, img.queries[part-1], w)
	default:
		rows, err = img.read(ctx, img.queries[part-1], w)
	}
	if err != nil {
		return 0, fmt.Errorf("read part %d: %w", part, err)
	}
	return rows, nil
}

func (s *Server) writeSchema(ctx context.Context, img *image, w io.Writer) error {
	dump, err := s.dump(ctx, img)
	if err != nil {
		return err
	}
	dump.Stdout = w
	if err := pgsession.RunAjar(ctx, dump.database, SessionName, dump.run); err != nil {
		return fmt.Errorf("pg_dump: %w", err)
	}
	return img.checkIndexes(ctx)
}

// dump prepares pg_dump to write an archive of the image's schema.
func (s *Server) dump(ctx context.Context, img *image, args ...string) (*program, error) {
	return newDump(ctx, cmp.Or(img.exported.BinDir, s.cfg.BinDir), img.exported.ConnString, int(img.manifest.ServerVersionNum), append(args, "--snapshot="+img.exported.SnapshotName)...)
}

// newDump prepares pg_dump to write an archive of a database's schema.
func newDump(ctx context.Context, binDir, connString string, serverVersionNum int, args ...string) (*program, error) {
	settings := readSettings()
	if serverVersionNum >= 170000 {
		settings["event_triggers"] = "off" // otherwise a login event trigger that writes would refuse pg_dump on a follower
	}
	return newProgram(ctx, binDir, "pg_dump", connString, settings, append([]string{
		"--lock-wait-timeout=" + lockWithin, "--format=custom", "--compress=0", "--schema-only",
		"--exclude-schema=" + entry.LocalSchema, "--exclude-schema=" + entry.FenceSchema, "--no-subscriptions", "--no-tablespaces", "--encoding=UTF8"}, args...)...)
}

// Complete implements the service.
func (s *Server) Complete(ctx context.Context, req *snapshotpb.CompleteRequest) (*snapshotpb.CompleteResponse, error) {
	if s.hasCompleted(req.Image) {
		return &snapshotpb.CompleteResponse{}, nil
	}
	img, done, err := s.use(req.Image)
	if err != nil {
		return nil, err
	}
	defer done()
	for _, further := range img.further {
		if !further.completed.Load() {
			return nil, status.Errorf(codes.FailedPrecondition, "image %d is incomplete without database %q", req.Image, further.database)
		}
	}
	img.locked.release() // a change that waits for them may hold a sequence that Verify reads
	if err = img.checkTypes(ctx); err == nil && img.database != "" {
		err = img.completeFurther(ctx)
	}
	if err != nil {
		return nil, s.voided(ctx, img.protected, fmt.Errorf("image %d is void: %w", req.Image, img.named(err)))
	}
	if img.exported.Verify != nil {
		err = img.exported.Verify(ctx)
	}
	if err != nil {
		return nil, status.Errorf(codes.Aborted, "image %d is void: %v", req.Image, err)
	}
	return &snapshotpb.CompleteResponse{}, nil
}

// lockWithin bounds the wait for a lock. A command that changes several tables can wait for
// one that a session of the image has read, and hold another that the next one wants to
// read. PostgreSQL takes that for no deadlock, because the first session waits for the
// image.
const lockWithin = "30s"

// readSettings returns the settings of a session that reads an image, beside the fixed ones.
func readSettings() map[string]string {
	// The last two make a part come in the same order when it is read again after a break.
	return map[string]string{"lock_timeout": lockWithin, "row_security": "off", "synchronize_seqscans": "off", "max_parallel_workers_per_gather": "0"}
}

// conn returns a connection in a transaction that sees the image.
func (img *image) conn(ctx context.Context) (*pgx.Conn, error) {
	img.mu.Lock()
	if n := len(img.idle); n > 0 {
		conn := img.idle[n-1]
		img.idle = img.idle[:n-1]
		img.mu.Unlock()
		return conn, nil
	}
	img.mu.Unlock()
	return img.adopt(ctx, pgx.ReadOnly)
}

// adopt returns a new connection in a transaction that sees the image.
func (img *image) adopt(ctx context.Context, mode pgx.TxAccessMode) (*pgx.Conn, error) {
	conn, err := img.connect(ctx, mode)
	if err != nil {
		return nil, err
	}
	if _, err = conn.PgConn().Exec(ctx, "SET TRANSACTION SNAPSHOT '"+img.exported.SnapshotName+"'; SAVEPOINT unlocked").ReadAll(); err != nil {
		pgsession.Close(conn)
		return nil, fmt.Errorf("adopt snapshot %q: %w", img.exported.SnapshotName, err)
	}
	return conn, nil
}

// unlock releases the locks of a connection that conn has returned.
func unlock(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "ROLLBACK TO unlocked")
	return err
}

// connect returns a new connection in a transaction that has no snapshot yet.
func (img *image) connect(ctx context.Context, mode pgx.TxAccessMode) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(img.exported.ConnString)
	if err != nil {
		return nil, fmt.Errorf("connection string: %w", err)
	}
	conn, err := pgsession.Connect(ctx, cfg, pgsession.Options{Name: SessionName, Settings: readSettings()})
	if err != nil {
		return nil, fmt.Errorf("connect to the local database: %w", err)
	}
	if _, err = conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ "+string(mode)); err != nil {
		pgsession.Close(conn)
		return nil, fmt.Errorf("begin to read the local database: %w", err)
	}
	return conn, nil
}

func (img *image) put(conn *pgx.Conn) {
	img.mu.Lock()
	defer img.mu.Unlock()
	img.idle = append(img.idle, conn)
}

// disconnect closes the idle connections.
func (img *image) disconnect() {
	img.mu.Lock()
	idle := img.idle
	img.idle = nil
	img.mu.Unlock()
	for _, conn := range idle {
		pgsession.Close(conn)
	}
}

// statusOf adds a gRPC status to an error without one.
func statusOf(err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	return status.Error(codes.Unavailable, pgsession.RedactError(err).Error())
}
