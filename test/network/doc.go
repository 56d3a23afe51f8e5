// Package network tests clusters whose packets cross links with a delay, a rate, losses and an MTU. See package packets.
//
// Its judge is this. If all links are equally bad and still carry 2 Mbit/s, every transaction commits, and nobody is
// elected. A leader whose links alone are bad for 10 s gives way. What a region holds for a silent peer is released.
//
// The tests need root. Those that take long run with -network.all.
package network
