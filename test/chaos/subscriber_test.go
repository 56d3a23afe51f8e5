package chaos

import (
	"context"
	"fmt"
	"regexp"

	"quorate/test/cluster"
)

const emptySchema = `DO $$ BEGIN
	EXECUTE (SELECT 'TRUNCATE ' || string_agg(quote_ident(tablename), ', ') FROM pg_tables WHERE schemaname = current_schema); END $$`

// subscribe starts a server that follows the workloads' tables through the cluster's replication slots. Its
// copies run while the first faults come.
func (r *run) subscribe() *cluster.Subscriber {
	subscriber := r.StartSubscriber()
	for _, s := range r.shards {
		statements := []string{"CREATE SCHEMA IF NOT EXISTS " + s.schema(), "SET search_path = " + s.schema()}
		for _, w := range s.works {
			statements = append(statements, w.schema()...)
		}
		subscriber.Exec(append(statements, emptySchema)...)
		r.Exec(r.Leader(), fmt.Sprintf("CREATE PUBLICATION %s FOR TABLES IN SCHEMA %s", s.shard, s.schema()))
	}
	for _, s := range r.shards {
		role := s.shard + "_copier"
		r.AllowSlots(role, "--tables", "by-name", "--shard", s.shard)
		subscriber.Subscribe(s.shard, r.ConsumerDSN(role))
	}
	return subscriber
}

// subscribeAgain wants an adoption to have made the slots lost, because no log has the adopted rows. It then copies the tables again.
func (r *run) subscribeAgain(ctx context.Context) {
	if err := r.eventually(ctx, *within, func(ctx context.Context) error {
		out, _ := r.Paxosctl("slot", "list") // it may fail because of a lost slot
		for _, s := range r.shards {
			if !regexp.MustCompile(`(?m)^` + s.shard + `\s.*\blost\b`).MatchString(out) {
				return fmt.Errorf("the slot %s is not lost: %s", s.shard, out)
			}
		}
		return nil
	}); err != nil {
		r.violate("after an adoption: %v", err)
	}
	for _, s := range r.shards {
		r.subscriber.Exec("DROP SUBSCRIPTION "+s.shard, "SET search_path = "+s.schema(), emptySchema)
		r.subscriber.Subscribe(s.shard, r.ConsumerDSN(s.shard+"_copier"))
	}
}

// checkSubscriber wants the subscriber to have the rows that all regions have.
func (r *run) checkSubscriber(ctx context.Context) {
	if r.subscriber == nil {
		return
	}
	if err := r.eventually(ctx, *within, func(ctx context.Context) error { return r.subscriber.Differs(ctx, r.Names[0]) }); err != nil {
		r.violate("the subscriber does not equal the cluster %v after the faults: %v", *within, err)
		return
	}
	r.count("rounds after which the subscriber was equal", 1)
}
