// Package links tells operators about bad links to other regions, and tells a leader whether only its own are bad.
//
// A leader whose entries wait for its links cannot know by itself whether another region would do better. If all links
// are narrow, an election only discards the transaction that is on its way, and the next leader fares the same. So
// the other regions try their links, and the leader gives way only to one that is ten times as fast.
//
// No promise about data depends on this package.
package links
