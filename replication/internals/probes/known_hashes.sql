-- All servers give a text the same hash. The functions read four bytes at a time in the processor's
-- order, so each four of this text read the same in both directions.
SELECT pg_temp.expect(hashtextextended(t COLLATE "C", 0) = 8754811437622760840 AND hashtext(t COLLATE "C") = 386405768, 'the hash of a text is not that of other servers')
  FROM CAST('abbacddceffeghhgijji' AS text) t;
