package restore

import (
	"errors"

	"github.com/spf13/pflag"

	"quorate/replication/indexmemory"
	"quorate/sidecar/host/config"
)

// AddIndexMemoryFlag lets a command set IndexMemory.
func (c *Config) AddIndexMemoryFlag(flags *pflag.FlagSet) {
	const name = "index-memory-max"
	c.IndexMemory = indexmemory.Bound{Bytes: indexmemory.DefaultBytes, Name: "--" + name}
	flags.Var((*memoryFlag)(&c.IndexMemory.Bytes), name, "the most memory for an index build that fails with the server's maintenance_work_mem")
}

type memoryFlag int64

func (m *memoryFlag) Type() string { return "size" }

func (m *memoryFlag) String() string { return config.ByteSize(*m).String() }

func (m *memoryFlag) Set(text string) error {
	size, err := config.ParseByteSize(text)
	if err == nil && (size < 1<<20 || size > 1<<40) {
		err = errors.New("it must be between 1MiB and 1TiB")
	}
	*m = memoryFlag(size)
	return err
}
