package differential

import (
	"context"
	"math/rand/v2"

	"quorate/test/cluster"
)

// moment is the last commit of a try, and the state that it has left on the leader.
type moment struct {
	seed     uint64
	id       string
	database string
	state    cluster.State
}

// sample keeps the end of one try, each with the same chance.
func (w *world) sample(ctx context.Context, seed uint64) {
	if w.tries++; rand.New(rand.NewPCG(seed, 0)).IntN(w.tries) == 0 {
		w.sampled = w.moment(ctx)
		w.sampled.seed = seed
	}
}

func (w *world) moment(ctx context.Context) moment {
	m, leader := moment{database: w.database}, w.Leader()
	conn := w.connect(ctx, leader, superuser)
	defer conn.Close(ctx)
	err := conn.QueryRow(ctx, "INSERT INTO marker.marker SELECT min(n) - 1 FROM marker.marker RETURNING quorate.transaction_id()").Scan(&m.id)
	if err == nil {
		m.state, err = cluster.StateOf(ctx, w.DSN(leader))
	}
	if err != nil {
		w.t.Fatalf("take a moment: %v", err)
	}
	return m
}

// restores replays the archive from the cluster's first image: up to a random try into a server whose
// roles stay, and up to the end with the cluster's roles.
func (w *world) restores() {
	t := w.t
	last := w.moment(t.Context())
	w.Backup(false)
	for _, to := range []struct {
		moment
		flags []string
		roles bool
	}{{w.sampled, []string{"--slot", w.sampled.id}, false}, {last, []string{"--latest", "--roles"}, true}} {
		dsn := cluster.Spare(t).DSN(to.database)
		if to.database == furtherDatabase {
			to.flags = append(to.flags, "--database", to.database)
		}
		_, err := w.RestoreLongLog(*duration, dsn, to.flags...)
		if err == nil {
			err = to.state.Differences(t.Context(), dsn, to.roles)
		}
		if err != nil {
			t.Errorf("the restore %v, where the sampled moment is the end of seed %d: %v", to.flags, w.sampled.seed, err)
		}
	}
}
