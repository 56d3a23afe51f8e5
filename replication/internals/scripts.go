package internals

import (
	"context"
	"embed"
)

//go:embed probes/*.sql
var scripts embed.FS

// scriptProbes are those that one session can try. Each is the file probes/NAME.sql, which raises
// an exception if its assumption does not hold.
var scriptProbes = []probe{
	script("fixed_oids", Replication),
}

func script(name string, feature Feature) probe {
	return probe{name: name, feature: feature, try: func(ctx context.Context, s *sessions) error {
		text, err := scripts.ReadFile("probes/" + name + ".sql")
		if err != nil {
			return err
		}
		if err := s.begin(ctx); err != nil {
			return err
		}
		_, err = s.first.Exec(ctx, string(text))
		return err
	}}
}

// begin opens a transaction in the first session in which no event trigger of the database fires,
// such as the guard that keeps tables out of it.
func (s *sessions) begin(ctx context.Context) error {
	_, err := s.first.Exec(ctx, "BEGIN; UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtenabled <> 'D'")
	return err
}
