package routing

import (
	"io"
	"slices"
	"strings"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/postgres/pgwire"
)

// ShardSetting is the setting with which a session on listen.postgres names its shard,
// when it begins.
const ShardSetting = "quorate.shard"

// Place is where a session belongs, as it was when it began. The zero value: not known,
// because there was no shard beside main then.
type Place struct {
	Shard  string // named by ShardSetting; empty: the shard of schema
	Schema string // the first one in search_path that exists
}

// Within reports whether the place belongs to a shard with some schemas.
func (p Place) Within(shard string, schemas []string) bool {
	return p.Shard == shard || p.Shard == "" && slices.Contains(schemas, p.Schema)
}

// ShardOf names the shard of a place; false: there is none of that name.
func (l *Leaders) ShardOf(p Place) (shard string, ok bool) {
	shards := l.Joined()
	if shards == nil || p == (Place{}) {
		return MainShard, true
	}
	names, _ := shards.Names()
	if p.Shard != "" {
		return p.Shard, slices.Contains(names, p.Shard)
	}
	for _, name := range names[1:] {
		if p.Within(name, shards.Schemas(name)) {
			return name, true
		}
	}
	return MainShard, true
}

// WithMain reports whether a shard is led where main is.
func (l *Leaders) WithMain(shard string) bool {
	return shard == MainShard || l.Joined().Folded(shard)
}

// InMain reports whether a session is led where main is.
func (l *Leaders) InMain(p Place) bool {
	shard, _ := l.ShardOf(p)
	return l.WithMain(shard)
}

// Many reports whether there are shards beside main.
func (l *Leaders) Many() bool {
	shards := l.Joined()
	if shards == nil {
		return false
	}
	names, _ := shards.Names()
	return len(names) > 1
}

// Seek returns a shard to log in at: the one that a start-up packet names, or one with a
// schema in its search_path. Which is right is known when the server has been asked. A
// stranger does not learn whether there is a shard of some name.
func (l *Leaders) Seek(parameters map[string]string) (shard string, named Place) {
	if !l.Many() {
		return MainShard, Place{Shard: startOf(parameters, ShardSetting)}
	}
	if name := startOf(parameters, ShardSetting); name != "" {
		if _, ok := l.ShardOf(Place{Shard: name}); !ok {
			return MainShard, Place{Shard: name}
		}
		return name, Place{Shard: name}
	}
	for schema := range strings.SplitSeq(startOf(parameters, "search_path"), ",") {
		if shard, _ := l.ShardOf(Place{Schema: strings.Trim(schema, ` "`)}); shard != MainShard {
			return shard, Place{}
		}
	}
	return MainShard, Place{}
}

// startOf is pgwire.Setting for a setting that is empty unless it is given.
func startOf(parameters map[string]string, setting string) string {
	value, _ := pgwire.Setting(parameters, setting)
	return value
}

// AskPlace is a query for a place. Settings of the role and of the database count too.
const AskPlace = `SELECT coalesce(pg_catalog.current_setting('` + ShardSetting + `', true), ''),
	coalesce((SELECT s FROM pg_catalog.unnest(pg_catalog.current_schemas(false)::pg_catalog.text[]) WITH ORDINALITY u (s, n)
		WHERE pg_catalog.left(s, 3) <> 'pg_' ORDER BY n LIMIT 1), '')`

// PlaceOf asks the server of a session that has just begun.
func PlaceOf(conn io.ReadWriter) (p Place, reported []byte, err error) {
	var request script.Script
	request.Run(AskPlace)
	rows, reported, err := request.Send(conn)
	if err == nil && (len(rows) != 1 || len(rows[0]) != 2) {
		err = pgwire.ErrMalformed
	}
	if err != nil {
		return Place{}, nil, err
	}
	return Place{Shard: rows[0][0], Schema: rows[0][1]}, reported, nil
}

// Encode returns the place as sidecars send it.
func (p Place) Encode() *sidecarpb.Place { return &sidecarpb.Place{Shard: p.Shard, Schema: p.Schema} }

// DecodePlace is the inverse of Encode.
func DecodePlace(p *sidecarpb.Place) Place { return Place{Shard: p.GetShard(), Schema: p.GetSchema()} }

// unknownShard refuses a session that names a shard which does not exist.
func unknownShard(name string) *refusal.Error {
	r := refusal.New(refusal.CodeInvalidValue, "invalid value for parameter %q: there is no shard %q", ShardSetting, name)
	r.Hint = "SELECT * FROM quorate.shards lists them. Without the parameter the session goes where its search_path belongs."
	return r
}
