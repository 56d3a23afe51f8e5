\set customer random(0, 9999)
\set article random(0, 4999)
BEGIN;
SELECT * FROM customers WHERE id = :customer;
INSERT INTO purchases VALUES (nextval('checkout_ids'), :customer, 'open', NULL, now()) RETURNING id AS purchase \gset
SELECT * FROM articles WHERE id = :article;
INSERT INTO lines VALUES (nextval('checkout_ids'), :purchase, :article, 12.5);
UPDATE articles SET stock = stock - 1, updated_at = now() WHERE id = :article;
SELECT * FROM articles WHERE id = :article + 5000;
INSERT INTO lines VALUES (nextval('checkout_ids'), :purchase, :article + 5000, 12.5);
UPDATE articles SET stock = stock - 1, updated_at = now() WHERE id = :article + 5000;
SELECT * FROM articles WHERE id = :article + 10000;
INSERT INTO lines VALUES (nextval('checkout_ids'), :purchase, :article + 10000, 12.5);
UPDATE articles SET stock = stock - 1, updated_at = now() WHERE id = :article + 10000;
INSERT INTO charges VALUES (:purchase, :purchase, 'pending', NULL);
UPDATE charges SET status = 'settled', response = '{"approved": true}' WHERE id = :purchase;
UPDATE purchases SET status = 'paid', total = 37.5, updated_at = now() WHERE id = :purchase;
UPDATE customers SET purchases = purchases + 1, updated_at = now() WHERE id = :customer;
COMMIT;
