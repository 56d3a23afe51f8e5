// Package notifypb is the wire form of package notify.
package notifypb
