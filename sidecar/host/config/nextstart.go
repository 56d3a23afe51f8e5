package config

import (
	"os"
	"reflect"
)

// source is the file that a Config was loaded from, as it was then.
type source struct {
	path string
	text []byte
}

// Edited reads the file again that c was loaded from, because a mistake there shows only at the sidecar's next start. It returns
// the keys that now have other values, of those with which a start can fail. The error is the one that a start would print,
// if it gave the file to check.
func (c *Config) Edited(check func(Config) error) (path string, keys []string, err error) {
	if c.source == nil {
		return "", nil, nil
	}
	path = c.source.path
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // a pipe cannot be read twice
		return path, nil, nil
	}
	now, err := Load(path)
	if err == nil {
		err = check(now)
	}
	if err != nil {
		return path, nil, err
	}
	then, err := Parse(path, c.source.text)
	if err != nil {
		return path, nil, err
	}
	for _, s := range []struct {
		key       string
		then, now any
	}{
		{"cluster", then.Cluster, now.Cluster}, {"region", then.Region, now.Region}, {"data_dir", then.DataDir, now.DataDir},
		{"postgres", then.Postgres, now.Postgres}, {"listen", then.Listen, now.Listen}, {"tls", then.TLS, now.TLS},
		{"log.dir", then.Log.Directories(), now.Log.Directories()},
	} {
		if !reflect.DeepEqual(s.then, s.now) {
			keys = append(keys, s.key)
		}
	}
	return path, keys, nil
}
