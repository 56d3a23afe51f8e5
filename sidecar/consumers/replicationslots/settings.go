package replicationslots

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// settings returns some settings of the session, as SHOW gives them.
func (b *backend) settings(ctx context.Context, names ...string) (settings map[string]string, err error) {
	text, err := b.ask(ctx, "SELECT pg_catalog.json_object_agg(name, pg_catalog.current_setting(name)) FROM pg_catalog.unnest('{"+strings.Join(names, ",")+"}'::pg_catalog.text[]) name")
	if err == nil {
		err = json.Unmarshal([]byte(text), &settings)
	}
	return settings, err
}

// parseTimeout reads a timeout as SHOW gives it. One that is turned off never ends.
func parseTimeout(shown string) (time.Duration, error) {
	units := map[string]time.Duration{"": time.Millisecond, "ms": time.Millisecond, "s": time.Second, "min": time.Minute, "h": time.Hour, "d": 24 * time.Hour}
	name := strings.TrimLeft(shown, "0123456789")
	number, err := strconv.ParseInt(strings.TrimSuffix(shown, name), 10, 32)
	switch unit := units[name]; {
	case err != nil || unit == 0:
		return 0, fmt.Errorf("cannot read the timeout %.32q", shown)
	case number == 0:
		return math.MaxInt64, nil
	default:
		return time.Duration(number) * unit, nil
	}
}
