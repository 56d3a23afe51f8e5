// Package values checks that a follower stores what the leader stored, and computes nothing by itself.
//
// A follower that computes a value usually gets the leader's, so ordinary random SQL does not show the
// computation. Here the functions lie: they are marked IMMUTABLE, and give another result in each server.
// They stand wherever a stored value can come from, also behind operators, casts and domains. Indexes and
// partition keys get none, because their entries cannot travel. Built-in sources of other results stand
// beside them: clocks, random numbers, 'now' in quotes, and a text search configuration that changes.
//
// Honest SQL can mislead a follower too. So most seeds have a theme, whose statements they draw more often: simple
// generated columns whose stored values no longer equal their expressions, constraints that old rows violate, or
// defaults that write.
//
// A seed determines one try: a few tables in a schema of their own, and steps that change their
// definitions and their rows. Each statement is drawn for the tables as they then are. One that PostgreSQL
// or Quorate refuses does not count. After each step, and so after each schema change:
//
//   - No follower has stopped or has needed a new copy.
//   - The followers have the leader's rows, defaults, constraints and partition bounds.
//   - In the followers, amcheck finds each row in each B-tree index.
//
// In some tries one follower is held back until the end, so that it replays all steps as a backlog.
//
// Tries are played in rounds. After a round the backup is restored, and must pass the same checks. It has the
// tries of that round from the log, and those of the round before from an image. Then another region leads.
//
// A failure prints its statements, of which the last are the cause, and the flags that repeat it. A seed gives the same statements only if the same ones fail,
// because each is drawn for the tables as they are.
//
//	go test -count=1 -v ./test/values -run .                               # the first seeds, and one restore
//	go test -count=1 -timeout 0 -v ./test/values -values.duration=20m      # new seeds
//	go test -count=1 -timeout 0 -v ./test/values -values.duration=20m -values.newer="$(test/versions/fetch.sh 18)"
package values
