package restore

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// offsets are those of the abbreviations in the time zone database, which PostgreSQL's log prints.
// An abbreviation that stands for several is refused.
var offsets = map[string][]string{
	"Z": {"+00"}, "UTC": {"+00"}, "GMT": {"+00"}, "WET": {"+00"}, "WEST": {"+01"}, "BST": {"+01"}, "CET": {"+01"}, "CEST": {"+02"}, "MET": {"+01"}, "MEST": {"+02"},
	"EET": {"+02"}, "EEST": {"+03"}, "MSK": {"+03"}, "WAT": {"+01"}, "CAT": {"+02"}, "SAST": {"+02"}, "EAT": {"+03"}, "IDT": {"+03"}, "PKT": {"+05"},
	"WIB": {"+07"}, "WITA": {"+08"}, "WIT": {"+09"}, "HKT": {"+08"}, "JST": {"+09"}, "KST": {"+09"}, "CHST": {"+10"}, "AWST": {"+08"}, "ACST": {"+09:30"},
	"ACDT": {"+10:30"}, "AEST": {"+10"}, "AEDT": {"+11"}, "NZST": {"+12"}, "NZDT": {"+13"}, "SST": {"-11"}, "HST": {"-10"}, "HDT": {"-09"}, "AKST": {"-09"},
	"AKDT": {"-08"}, "PDT": {"-07"}, "MST": {"-07"}, "MDT": {"-06"}, "EST": {"-05"}, "EDT": {"-04"}, "AST": {"-04"}, "ADT": {"-03"}, "NST": {"-03:30"}, "NDT": {"-02:30"},
	"PST": {"-08", "+08"}, "CST": {"-06", "+08", "-05"}, "CDT": {"-05", "-04"}, "IST": {"+05:30", "+02", "+01"},
}

var (
	timeAndZone = regexp.MustCompile(`^(.*?\d:\d\d(?::\d\d(?:\.\d+)?)?(?: \d{4})?) ?([-+A-Za-z].*)$`)
	offset      = regexp.MustCompile(`^([-+])([01]\d)(?::?([0-5]\d))?$`)
	// The date style SQL is missing, because it does not show which number is the month.
	layouts = []string{
		"2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02 15:04:05", "2006-01-02 15:04",
		"02.01.2006 15:04:05", "Mon Jan 02 15:04:05 2006", "Mon 02 Jan 15:04:05 2006",
	}
)

// ParseTime reads a time as RFC 3339, PostgreSQL or paxosctl write it. It must name its zone, because
// the operator's machine and the server often differ in theirs.
func ParseTime(text string) (time.Time, error) {
	if parts := timeAndZone.FindStringSubmatch(strings.TrimSpace(text)); parts != nil {
		for _, layout := range layouts {
			clock, err := time.Parse(layout, parts[1])
			if err != nil {
				continue
			}
			t, err := inZone(clock, parts[2])
			if err != nil {
				return time.Time{}, fmt.Errorf("%q: %w", text, err)
			}
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("%q is no time with a zone: write it as '2026-12-25 20:14:07+01' or '2026-12-25 19:14:07 UTC'", text)
}

// inZone returns the moment at which the clocks of a zone show what clock shows in UTC.
func inZone(clock time.Time, zone string) (time.Time, error) {
	if meanings := offsets[strings.ToUpper(zone)]; len(meanings) > 1 {
		return clock, fmt.Errorf("%s stands for several zones: write %s instead, or the name of the server's zone, such as Europe/Berlin", zone, strings.Join(meanings, " or "))
	} else if len(meanings) == 1 {
		zone = meanings[0]
	}
	if parts := offset.FindStringSubmatch(zone); parts != nil {
		hours, _ := strconv.Atoi(parts[1] + parts[2])
		minutes, _ := strconv.Atoi(parts[1] + "0" + parts[3])
		return clock.Add(-time.Duration(hours)*time.Hour - time.Duration(minutes)*time.Minute), nil
	}
	place, err := time.LoadLocation(zone)
	if err != nil || !strings.Contains(zone, "/") {
		return clock, fmt.Errorf("this machine knows no zone %s: write its offset, such as +01", zone)
	}
	// Around a change of the offset, clocks show a time twice or never.
	var found []time.Time
	for _, days := range []int{-1, 1} {
		_, assumed := clock.AddDate(0, 0, days).In(place).Zone()
		t := clock.Add(-time.Duration(assumed) * time.Second)
		if _, actual := t.In(place).Zone(); actual == assumed {
			found = append(found, t)
		}
	}
	if len(found) == 0 || !found[0].Equal(found[len(found)-1]) {
		return clock, fmt.Errorf("the clocks of %s were changed at that time: write the offset, such as +01", zone)
	}
	return found[0], nil
}
