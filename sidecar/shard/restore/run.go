package restore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/sequence"
)

// Into returns cfg for the new database that a connection string names.
func (cfg Config) Into(dsn string) (Config, error) {
	parsed, err := pgx.ParseConfig(dsn)
	if err != nil {
		return cfg, pgsession.RedactDSNError(err)
	}
	const nameBytesMax = 63
	if parsed.Database == "" || len(parsed.Database) > nameBytesMax {
		return cfg, fmt.Errorf("the connection string must name the database to create, in up to %d bytes", nameBytesMax)
	}
	cfg.Server, cfg.Name, cfg.Database = dsn, parsed.Database, fmt.Sprintf("quorate_restore_%08x", nameHash(parsed.Database))
	return cfg, nil
}

// Run restores the target as a plain database called cfg.Name, which must not exist. The further databases that are
// restored with the first one get the names that they have at the target.
func Run(ctx context.Context, cfg Config) (_ *Loaded, err error) {
	s, err := openOutsideCluster(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer s.close()
	if err := s.refuseExisting(ctx, cfg.Name, "name another one, or drop it"); err != nil {
		return nil, err
	}
	if accept := cfg.Accept; cfg.Databases.All {
		cfg.Accept = func(p *Plan) error {
			if err := s.checkNames(ctx, cfg.Name, p.Further()); err != nil || accept == nil {
				return err
			}
			return accept(p)
		}
	}
	defer func() {
		if err != nil {
			err = leftBehind(ctx, cfg, err)
		}
	}()
	l, err := s.load(ctx, cfg)
	if err == nil {
		err = l.makeAllPlain(ctx)
	}
	if err == nil {
		err = s.giveNames(ctx, l.all())
	}
	if err != nil {
		return nil, err
	}
	return l, nil
}

func (s *server) refuseExisting(ctx context.Context, database, advice string) error {
	exists, err := s.has(ctx, database)
	if err == nil && exists {
		err = fmt.Errorf("database %s exists: a restore creates its database, so %s", database, advice)
	}
	return err
}

// checkNames returns an error unless the names of further databases are free.
func (s *server) checkNames(ctx context.Context, first string, further []Database) error {
	for _, d := range further {
		if d.Name == first {
			return fmt.Errorf("the cluster has a further database %s: name another one for its first database", d.Name)
		}
		if err := s.refuseExisting(ctx, d.Name, "rename or drop it, or restore each database by itself"); err != nil {
			return err
		}
	}
	return nil
}

// giveNames renames complete databases, all or none.
func (s *server) giveNames(ctx context.Context, all []*Loaded) error {
	for _, l := range all {
		if err := s.endSessions(ctx, l.cfg.Database); err != nil {
			return err
		}
		if err := s.dropOrigin(ctx, l.cfg.Database); err != nil {
			return err
		}
	}
	return pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		for _, l := range all {
			if _, err := tx.Exec(ctx, "ALTER DATABASE "+pgx.Identifier{l.cfg.Database}.Sanitize()+" RENAME TO "+pgx.Identifier{l.cfg.Name}.Sanitize()); err != nil {
				return fmt.Errorf("database %s is complete, but cannot get its name: %w", l.cfg.Database, err)
			}
		}
		return nil
	})
}

// leftBehind adds to the error of a restore where its unfinished database is, if there is one.
func leftBehind(ctx context.Context, cfg Config, failure error) error {
	if ctx.Err() != nil {
		failure = errors.New("interrupted")
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	conn, err := connect(ctx, cfg.Server, maintenanceDatabase)
	if err != nil {
		return failure
	}
	defer pgsession.Close(conn)
	if exists, _ := (&server{conn: conn}).has(ctx, cfg.Database); !exists {
		return failure
	}
	if cfg.Databases.All {
		return fmt.Errorf("%w\nThe work so far is in the databases whose names begin with %s: the next restore into %s goes on with it. To give up, drop them", failure, cfg.Database, cfg.Name)
	}
	return fmt.Errorf("%w\nThe work so far is in database %s: the next restore into %s goes on with it. To give up, drop it", failure, cfg.Database, cfg.Name)
}

// Scratch calls f with a function that brings a database to a target, and drops the database
// afterwards. Each target must follow the one before; only the first is reported on.
func Scratch(ctx context.Context, cfg Config, f func(reach func(Target) (*Loaded, error)) error) error {
	s, err := openOutsideCluster(ctx, cfg)
	if err != nil {
		return err
	}
	defer s.close()
	cfg.Name = cfg.Database
	err = f(func(t Target) (*Loaded, error) {
		cfg.Target = t
		l, err := s.load(ctx, cfg)
		cfg.Accept, cfg.Say, cfg.Progress = nil, nil, nil // a further step is no news
		return l, err
	})
	if ctx.Err() != nil { // the next call resumes
		return errors.Join(err, fmt.Errorf("interrupted: run the command again to go on, or drop database %s", cfg.Database))
	}
	return errors.Join(err, s.discard(ctx))
}

func openOutsideCluster(ctx context.Context, cfg Config) (*server, error) {
	s, err := openServer(ctx, cfg.Server, cfg.Database)
	if err != nil {
		return nil, err
	}
	if err := s.refuseRegion(ctx); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (l *Loaded) makeAllPlain(ctx context.Context) error {
	for _, one := range l.all() {
		if err := one.makePlain(ctx); err != nil {
			return one.named(err)
		}
	}
	return nil
}

// makePlain moves the sequences past all values in use, and removes Quorate.
func (l *Loaded) makePlain(ctx context.Context) error {
	conn, err := l.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	if err := raiseSequences(ctx, conn, l.Plan.marks[l.Database.ID]); err != nil {
		return err
	}
	if err := sequence.Restore(ctx, conn, sequence.Schemas{}); err != nil {
		return err
	}
	lost, err := dependents(ctx, conn)
	if err != nil {
		return err
	}
	for _, object := range lost {
		l.Notes = append(l.Notes, object+" is left out, because it uses schema quorate: create it again in a cluster")
	}
	if len(l.cfg.Tables) == 0 { // otherwise the positions count rows that are left out
		notes, err := catalog.ReleaseOrigins(ctx, conn)
		if err != nil {
			return err
		}
		l.Notes = append(l.Notes, notes...)
	}
	if err := catalog.Remove(ctx, conn, catalog.UninstallOptions{}); err != nil {
		return err
	}
	return l.emptyOmitted(ctx, conn)
}

// raiseSequences moves sequences forward to marks that were chosen after the cut. It leaves out those
// that a later definition of the sequence must have caused.
func raiseSequences(ctx context.Context, conn *pgx.Conn, marks []entry.Mark) error {
	schemas, names, values := make([]string, len(marks)), make([]string, len(marks)), make([]int64, len(marks))
	for i, m := range marks {
		schemas[i], names[i], values[i] = m.Schema, m.Name, m.Value
	}
	rows, _ := conn.Query(ctx, `SELECT schema, name, value FROM (
		SELECT m.schema, m.name, s.seqincrement, coalesce(pg_sequence_last_value(c.oid), s.seqstart) AS present,
		       CASE WHEN s.seqincrement > 0 THEN max(m.value) ELSE min(m.value) END AS value
		  FROM unnest($1::text[], $2::text[], $3::int8[]) m (schema, name, value)
		  JOIN pg_namespace n ON n.nspname = m.schema JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = m.name
		  JOIN pg_sequence s ON s.seqrelid = c.oid AND m.value BETWEEN s.seqmin AND s.seqmax
		 GROUP BY m.schema, m.name, c.oid, s.seqincrement, s.seqstart) farthest
		WHERE CASE WHEN seqincrement > 0 THEN value >= present ELSE value <= present END`, schemas, names, values)
	due, err := pgx.CollectRows(rows, pgx.RowToStructByPos[entry.Mark])
	if err != nil {
		return fmt.Errorf("compare sequences with their later marks: %w", err)
	}
	return sequence.Raise(ctx, conn, due)
}

// dependents returns the application's objects that go when schema quorate is dropped. The wrappers of built-in functions have low OIDs.
func dependents(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	rows, _ := conn.Query(ctx, `WITH ours (class, oid) AS (
			SELECT 'pg_proc'::regclass, oid FROM pg_proc WHERE pronamespace = 'quorate'::regnamespace UNION ALL
			SELECT 'pg_class'::regclass, oid FROM pg_class WHERE relnamespace = 'quorate'::regnamespace UNION ALL
			SELECT 'pg_type'::regclass, oid FROM pg_type WHERE typnamespace = 'quorate'::regnamespace)
		SELECT DISTINCT pg_describe_object(d.classid, d.objid, d.objsubid) FROM pg_depend d JOIN ours ON (d.refclassid, d.refobjid) = (ours.class, ours.oid),
		       pg_identify_object(d.classid, d.objid, d.objsubid) o
		 WHERE d.deptype = 'n' AND d.objid >= 16384 AND o.identity !~ '(^| )(quorate|quorate_fence)[.]|^"?[!~]?quorate_' ORDER BY 1`)
	objects, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("list what depends on schema quorate: %w", err)
	}
	return objects, nil
}
