package conversations

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

const (
	// statementMax is the gateway's largest bound. A longer statement keeps its session from moving.
	statementMax = 4 << 20
	// sizeMax bounds most sizes, so that a query of several statements stays below statementMax.
	sizeMax = 512 << 10
	// piecePause lets the gateway read one piece before the next one arrives.
	piecePause = 300 * time.Microsecond
)

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func oneIn(r *rand.Rand, n int) bool { return r.IntN(n) == 0 }

// powerOfTwo draws one from least to most. All up to cheap are equally likely, and each larger one is rarer than the one before.
func powerOfTwo(r *rand.Rand, least, cheap, most int) int {
	var powers []int
	for n := least; n <= min(cheap, most); n *= 2 {
		powers = append(powers, n)
	}
	n := pick(r, powers...)
	for n >= cheap && 2*n <= most && oneIn(r, 2) {
		n *= 2
	}
	return n
}

// drawSize returns a number of bytes near a bound, up to a little more than most.
func drawSize(r *rand.Rand, most int) int {
	const smallMessageMax = 10_000 // of PostgreSQL
	if most > smallMessageMax && oneIn(r, 30) {
		return near(r, smallMessageMax)
	}
	return near(r, powerOfTwo(r, 64, 64<<10, most))
}

// near returns a size around a bound. It is often within a few bytes, because a bound may or may not count headers and names.
func near(r *rand.Rand, bound int) int {
	const smallBuffer, bufferSlack = 2 << 10, 64
	switch r.IntN(10) {
	case 0:
		return bound + r.IntN(bound/2)
	case 1: // The large read buffer is a little below a power of two, and follows the small one.
		bound += pick(r, -bufferSlack, smallBuffer-bufferSlack, smallBuffer)
	case 2, 3:
		bound += r.IntN(2*bufferSlack) - bufferSlack
	}
	return max(1, bound+r.IntN(17)-8)
}

// drawCount returns a number of rows or values near a bound.
func drawCount(r *rand.Rand, most int) int { return powerOfTwo(r, 64, 512, most) + r.IntN(5) - 1 }

// filler returns so many bytes that fit into a comment, a literal and a row of COPY. Some look like SQL, or have characters of several bytes.
func filler(r *rand.Rand, bytes int) string {
	unit := pick(r, "x", "x", " ", "; COMMIT ", "é€", "FROM eu.names ", `"$$--`)
	return strings.Repeat(unit, bytes/len(unit)) + strings.Repeat("x", bytes%len(unit))
}

// drawCuts returns the offsets at which the client pauses. ends are the offsets at which its messages end.
func drawCuts(r *rand.Rand, ends []int) (cuts []int) {
	size := ends[len(ends)-1]
	switch r.IntN(30) {
	case 0: // byte by byte, across the start of a message
		from := pick(r, 0, pick(r, ends...)-2)
		for i := range 12 {
			cuts = append(cuts, from+i)
		}
	case 1, 2, 3, 4, 5, 6, 7, 8, 9, 10:
		for range 1 + r.IntN(3) {
			cuts = append(cuts, pick(r, r.IntN(size), r.IntN(size), r.IntN(12), pick(r, ends...), pick(r, ends...)+r.IntN(17)-8, drawSize(r, max(size, 64))))
		}
	}
	slices.Sort(cuts)
	return slices.DeleteFunc(slices.Compact(cuts), func(cut int) bool { return cut <= 0 || cut >= size })
}
