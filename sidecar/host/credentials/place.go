package credentials

import "path/filepath"

// AuthorityBeside returns the directory in which quorate init keeps the CA by default. file is the configuration that it
// writes, or one of the certificates.
func AuthorityBeside(file string) string { return filepath.Join(filepath.Dir(file), "ca") }
