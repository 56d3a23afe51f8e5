package cluster

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"time"
)

// logRecords counts the records in a region's durable log. Each entry that the region accepts is one.
const logRecords = "quorate_log_records_total"

// metric returns the value of a region's metric that has one series.
func (c *Cluster) metric(region, name string) int {
	c.t.Helper()
	r, err := c.desc.Region(region)
	if err != nil {
		c.t.Fatal(err)
	}
	found := regexp.MustCompile(`(?m)^` + name + `(?:\{.*\})? (\S+)$`).FindStringSubmatch(MetricsAt(c.t, r.Address("probes")))
	if found == nil {
		c.t.Fatalf("%s has no metric %s", region, name)
	}
	value, err := strconv.ParseFloat(found[1], 64)
	if err != nil {
		c.t.Fatal(err)
	}
	return int(value)
}

// awaitLogged waits until a region has logged more entries of a leader that hears no majority, counted from an
// earlier value of logRecords. No more come once that leader's lease has run out.
func (c *Cluster) awaitLogged(leader, region string, from, more int) {
	c.t.Helper()
	c.Eventually(time.Minute, region+" logs the commits", func(context.Context) error {
		n := c.metric(region, logRecords) - from
		if n >= more {
			return nil
		}
		if !c.Region(leader).Writable {
			c.t.Logf("the lease of %s has run out when %s had logged %d of %d entries", leader, region, n, more)
			return nil
		}
		return fmt.Errorf("%d of %d", n, more)
	})
}
