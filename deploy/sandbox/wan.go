package sandbox

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// RegionsMax is how many regions a sandbox can have.
const RegionsMax = 7

// The delays between regions. Any other value lists the regions' places, separated by commas.
const (
	WANNone   = "none"   // no delay
	WANGlobal = "global" // the round trips of places, in that order
)

// places are where regions can lie.
var places = []string{"Frankfurt", "London", "Stockholm", "Tel Aviv", "New York", "Mumbai", "Singapore", "Chicago"}

// roundTripMillis are usual round trips between the places over the public
// networks of large providers, rounded; from Frankfurt to the first four others
// 12, 25, 60 and 80 ms. Row and column as in places, upper half.
var roundTripMillis = [8][8]int{
	//          Lon  Sto  Tel  New  Mum  Sin  Chi
	{0 /*Fra*/, 12, 25, 60, 80, 115, 155, 98},
	{0, 0 /*Lon*/, 30, 62, 70, 120, 165, 87},
	{0, 0, 0 /*Sto*/, 75, 100, 130, 170, 115},
	{0, 0, 0, 0 /*Tel*/, 130, 125, 180, 148},
	{0, 0, 0, 0, 0 /*New*/, 190, 225, 20},
	{0, 0, 0, 0, 0, 0 /*Mum*/, 60, 205},
	{0, 0, 0, 0, 0, 0, 0 /*Sin*/, 210},
}

// RoundTrip returns the round trip between the a-th and the b-th region,
// counted from 0.
func RoundTrip(wan string, a, b int) time.Duration {
	if wan == WANNone || wan == "" {
		return 0
	}
	at := placesOf(wan)
	return time.Duration(roundTripMillis[min(at[a], at[b])][max(at[a], at[b])]) * time.Millisecond
}

// Place returns where the i-th region lies, empty without delays.
func Place(wan string, i int) string {
	if wan == WANNone || wan == "" {
		return ""
	}
	return places[placesOf(wan)[i]]
}

// placeName returns the name by which a list of places has one, such as new-york.
func placeName(place string) string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimSpace(place)), " ", "-")
}

// placesOf returns the regions' indexes in places, and -1 for a name that is unknown.
func placesOf(wan string) (at []int) {
	names := strings.Split(wan, ",")
	if wan == WANGlobal {
		names = places
	}
	for _, name := range names {
		at = append(at, slices.IndexFunc(places, func(place string) bool { return placeName(place) == placeName(name) }))
	}
	return at
}

// listedPlaces returns how many places a value lists; 0 if it is no list.
func listedPlaces(wan string) int {
	if wan == WANNone || wan == WANGlobal {
		return 0
	}
	return len(placesOf(wan))
}

func checkWAN(wan string, regions int) error {
	if listedPlaces(wan) == 0 {
		return nil
	}
	switch at := placesOf(wan); {
	case slices.Contains(at, -1):
		var names []string
		for _, place := range places {
			names = append(names, placeName(place))
		}
		return fmt.Errorf("wan %q: must be %s, %s, or a place for each region, separated by commas: %s", wan, WANNone, WANGlobal, strings.Join(names, ", "))
	case len(at) != regions:
		return fmt.Errorf("wan %q: must name one place for each of the %d regions", wan, regions)
	case len(slices.Compact(slices.Sorted(slices.Values(at)))) < len(at):
		return fmt.Errorf("wan %q: must give each region another place", wan)
	}
	return nil
}
