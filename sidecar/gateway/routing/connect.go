package routing

import (
	"context"
	"errors"
	"time"

	"quorate/sidecar/gateway/refusal"
)

// Connect opens the server session of an authenticated client. It uses up the attempt, and tries another
// region if the session turns out to belong there.
func (r *Router) Connect(ctx context.Context, o *Request, a Attempt, leader Leadership, proof *Proof) (b *Backend, _ Leadership, err error) {
	if shard := r.expect(ctx, *o); r.ledElsewhere(shard, leader) {
		a.Close()
		o.Shard = shard
		b, leader, err = r.Reconnect(ctx, *o, proof)
	} else if b, err = leader.login(ctx, a, proof); isNoRefusal(err) {
		b, leader, err = r.Reconnect(ctx, *o, proof) // the leader has changed meanwhile
	}
	if err != nil || !o.Writes {
		return b, leader, err
	}
	return r.locate(ctx, *o, b, leader, proof)
}

// isNoRefusal reports whether a log-in failed for another reason than what the client is or
// asks for.
func isNoRefusal(err error) bool {
	var r *refusal.Error
	return err != nil && !errors.As(err, &r)
}

// locate continues a new session in the region that leads its shard, which is known when
// the server has been asked.
func (r *Router) locate(ctx context.Context, o Request, b *Backend, leader Leadership, proof *Proof) (*Backend, Leadership, error) {
	shard, ok := r.Leaders.ShardOf(b.Place)
	if !ok {
		b.Close()
		return nil, leader, unknownShard(b.Place.Shard)
	}
	if shard == leader.Shard {
		return b, leader, nil
	}
	if now, known, _ := r.Leaders.Get(shard); known && now.Region == b.Region && r.awaitWrites(ctx, b.Region, shard) == nil {
		return b, now, nil
	}
	b.Close()
	o.Shard, o.Place = shard, b.Place
	return r.Reconnect(ctx, o, proof)
}

// Reconnect opens the session of a client that has proved its password, which is the same in
// every region.
func (r *Router) Reconnect(ctx context.Context, o Request, proof *Proof) (b *Backend, leader Leadership, err error) {
	for begun := time.Now(); ; {
		var a Attempt
		if a, leader, err = r.Route(ctx, o); err == nil {
			b, err = leader.login(ctx, a, proof)
		}
		if !isNoRefusal(err) {
			return b, leader, err
		}
		// Where sessions take long to open, leadership may have moved once more.
		if time.Since(begun) >= r.LeaderWait/2 || ctx.Err() != nil {
			return nil, leader, refusal.New(refusal.CodeCannotConnectNow, "region %s did not open the session", leader.Region)
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
		}
	}
}

// login opens a session with the region that leads, while it does. Of a session that only reads
// the leadership has no end.
func (l Leadership) login(ctx context.Context, a Attempt, proof *Proof) (*Backend, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if l.Ctx != nil {
		defer context.AfterFunc(l.Ctx, cancel)()
	}
	return a.Login(ctx, proof)
}

// expectWithin bounds how long a login waits for this region's server, which may hang, if the
// session goes to another one.
const expectWithin = 300 * time.Millisecond

// expect returns the shard to which a session probably belongs, also by what ALTER ROLE says
// here of the client's role. Then it need not begin in one region and go on in another. Ask
// for nobody who has not proved the password: how long that takes tells of the role.
func (r *Router) expect(ctx context.Context, o Request) string {
	if !o.Writes || o.Place != (Place{}) || o.Shard != MainShard || !r.Leaders.Many() {
		return o.Shard
	}
	ctx, cancel := context.WithTimeout(ctx, expectWithin)
	defer cancel()
	settings, err := r.Local.SettingsOf(ctx, o.Parameters["user"], ShardSetting, "search_path")
	if err != nil {
		return o.Shard // the server of the session knows
	}
	for name := range settings {
		if value := startOf(o.Parameters, name); value != "" {
			settings[name] = value
		}
	}
	shard, _ := r.Leaders.Seek(settings)
	return shard
}

// ledElsewhere reports whether another region than that of a leader leads a shard.
func (r *Router) ledElsewhere(shard string, than Leadership) bool {
	leader, known, _ := r.Leaders.Get(shard)
	return known && leader.Region != than.Region
}
