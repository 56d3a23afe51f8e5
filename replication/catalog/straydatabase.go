package catalog

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// releaseStray removes Quorate from a database that was put aside with StrayPrefix. A copy of a replicated database
// still has the fence, which would refuse the guard for good. It leaves every other database alone.
func releaseStray(ctx context.Context, conn *pgx.Conn, name string) error {
	if !strings.HasPrefix(name, StrayPrefix) {
		return nil
	}
	if _, err := ReadIdentity(ctx, conn); errors.Is(err, ErrNotInstalled) {
		return nil
	}
	err := EndClients(ctx, conn, name)
	if err == nil {
		err = Remove(ctx, conn, UninstallOptions{})
	}
	if err != nil {
		return fmt.Errorf("remove Quorate from it: %w", err)
	}
	return nil
}
