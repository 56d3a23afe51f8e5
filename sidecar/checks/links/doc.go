// Package links tells operators about bad links to other regions, and tells a leader whether only its own are bad.
//
// A leader whose entries wait for its links cannot know by itself whether another region would do better. If all links
// are narrow, an election only discards the transaction that is on its way, and the next leader fares the same. So
// the other regions try their links, and the leader gives way only to one that is ten times as fast.
//
// A passing dip must not depose it either. So its entries must have waited for 10 s, and towards the end of these it sends the
// same ballast as the others, and is measured as they are.
//
// No promise about data depends on this package.
package links
