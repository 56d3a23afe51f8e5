package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/globals"
)

// IntendTopics records in which topics this region differs on purpose. It sends no change of these when it leads.
func IntendTopics(ctx context.Context, conn *pgx.Conn, topics []string) error {
	err := commitLocally(ctx, conn, "UPDATE quorate.topic SET intended = NOT intended WHERE intended <> (name = ANY ($1))", append([]string{}, topics...))
	if err != nil {
		return fmt.Errorf("record the intended differences: %w", err)
	}
	return nil
}

// AdoptTopics gives a server that is seeded the values of an image, in the topics of image.Takes. conn is to the seed of the
// first database. seeds has the present names of the further ones, by the names that they will get.
func AdoptTopics(ctx context.Context, conn *pgx.Conn, image globals.State, seeds map[string]string) (outcome globals.Outcome, _ error) {
	news, taken := image.Topics(), globals.Topics{}
	for name, topic := range news {
		if !slices.Contains(image.Takes, name) {
			continue
		}
		for _, s := range topic.Settings {
			if seed := seeds[s.Database]; seed != "" {
				topic.Settings = append(slices.Clip(topic.Settings), globals.SuperuserSetting{Database: seed, Values: s.Values})
			}
		}
		taken[name] = topic
	}
	if len(news) == 0 {
		return outcome, nil
	}
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) (err error) {
		if outcome, err = globals.ApplyTopics(ctx, tx, image, globals.Known{Topics: taken}); err != nil {
			return err
		}
		return keepTopics(ctx, tx, news, taken, outcome)
	})
	return outcome, err
}

// dueTopics returns the topics in which a State has news for this database, and those of them that the server takes.
//
// A change is news once. So what an operator changes in a follower afterwards stays. But if this region has led until now, what
// it has beyond the State was never acknowledged, and yields to the leader's value.
func dueTopics(ctx context.Context, conn globals.Conn, want globals.State) (news, taken globals.Topics, _ error) {
	if want.Takes == nil || len(want.Topics()) == 0 {
		return nil, nil, nil
	}
	var latest globals.Topics
	var unsettled []string
	err := conn.QueryRow(ctx, `SELECT jsonb_object_agg(t.name, t.latest || '{"changed": true}'),
			array_agg(t.name) FILTER (WHERE t.pending OR '' = ANY (g.event_triggers) AND t.name IN (SELECT c.name FROM quorate.changed_topics() c))
		FROM quorate.topic t, quorate.globals g`).Scan(&latest, &unsettled)
	if err != nil {
		return nil, nil, fmt.Errorf("read the last changes of the first superuser and of the databases postgres and template1: %w", err)
	}
	news, taken = globals.Topics{}, globals.Topics{}
	for name, topic := range want.Topics() {
		if (topic.Changed || latest[name].Changed) && !reflect.DeepEqual(topic, latest[name]) || slices.Contains(unsettled, name) {
			if news[name] = topic; slices.Contains(want.Takes, name) {
				taken[name] = topic
			}
		}
	}
	return news, taken, nil
}

// keepTopics records the news. One that the server has not applied stays pending, if it is the result of a change.
func keepTopics(ctx context.Context, conn globals.Conn, news, taken globals.Topics, outcome globals.Outcome) error {
	for name, topic := range news {
		var latest *string
		if topic.Changed {
			content, _ := json.Marshal(topic) // it has only strings, numbers and booleans
			latest = new(string(content))
		}
		_, took := taken[name]
		pending := took && !outcome.Took(name) || !took && topic.Changed
		if _, err := conn.Exec(ctx, "UPDATE quorate.topic SET latest = $2::text::jsonb, pending = $3 WHERE name = $1", name, latest, pending); err != nil {
			return fmt.Errorf("record the last change of %s: %w", name, err)
		}
	}
	return nil
}
