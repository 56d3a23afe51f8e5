package pgserver

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

var servers postgrestest.Shared

func TestMain(m *testing.M) { postgrestest.Run(m, &servers) }
