// Package packets plays the links between regions packet by packet, so that the kernel's TCP meets their
// delay, rate, queue, loss and MTU. The sandbox's relays cannot do that, because they end TCP on loopback.
//
// A program first moves into a network namespace of its own, with Isolate. There a Network owns a TUN
// device. Routing rules send the packets for certain ports of 127.0.0.1 into that device. The Network
// delays or drops each one, translates its addresses, and hands it back to the kernel. So one TCP connection
// reaches from the caller to the server, and a region that loses its power says nothing.
//
// It needs root, and the program ip of iproute2. It changes nothing outside its namespace.
package packets
