package main

import "context"

// checkouts are the rows that an ORM writes for a shop: it updates what it has just inserted, and tables with a second unique index.
var checkouts = backlog{name: "orm", target: ">=2.5", weight: 10,
	schema: []string{
		"CREATE TABLE customers (id bigint PRIMARY KEY, email text NOT NULL UNIQUE, purchases int NOT NULL, updated_at timestamptz)",
		"CREATE TABLE articles (id bigint PRIMARY KEY, code text NOT NULL UNIQUE, stock int NOT NULL, updated_at timestamptz)",
		"CREATE TABLE purchases (id bigint PRIMARY KEY, customer_id bigint NOT NULL REFERENCES customers, status text, total numeric(10, 2), updated_at timestamptz)",
		"CREATE TABLE lines (id bigint PRIMARY KEY, purchase_id bigint NOT NULL REFERENCES purchases, article_id bigint NOT NULL REFERENCES articles, price numeric(10, 2))",
		"CREATE TABLE charges (id bigint PRIMARY KEY, purchase_id bigint NOT NULL REFERENCES purchases, status text, response jsonb)",
		"CREATE INDEX ON purchases (customer_id)", "CREATE INDEX ON lines (purchase_id)", "CREATE INDEX ON charges (purchase_id)",
	},
	before: []string{
		"INSERT INTO customers SELECT g, g || '@example.com', 0 FROM generate_series(0, 9999) g",
		"INSERT INTO articles SELECT g, 'article ' || g, 1000000 FROM generate_series(0, 14999) g",
	},
	load: func(from, many int) string {
		return each(from, many, `INSERT INTO purchases VALUES (i, i::bigint * 7919 % 10000, 'open', NULL, now());
			FOR line IN 3 * i..3 * i + 2 LOOP
				INSERT INTO lines VALUES (line, i, line::bigint * 7919 % 15000, 12.5);
				UPDATE articles SET stock = stock - 1, updated_at = now() WHERE id = line::bigint * 7919 % 15000;
			END LOOP;
			INSERT INTO charges VALUES (i, i, 'pending', NULL);
			UPDATE charges SET status = 'settled', response = '{"approved": true}' WHERE id = i;
			UPDATE purchases SET status = 'paid', total = 37.5, updated_at = now() WHERE id = i;
			UPDATE customers SET purchases = purchases + 1, updated_at = now() WHERE id = i::bigint * 7919 % 10000;`)
	}}

// orm is part replay for that load.
func (b *bench) orm(ctx context.Context) error {
	return b.replayBacklogs(ctx, "orm", []backlog{checkouts}, func(context.Context, *quorateCluster) error { return nil })
}
