// Command conduit drives Conduit's source connector for PostgreSQL as Conduit does: conduit URL DIRECTORY. See package
// consumers. It is a module of its own, because the connector has many dependencies.
package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"

	"github.com/conduitio/conduit-commons/opencdc"
	postgres "github.com/conduitio/conduit-connector-postgres"
	sdk "github.com/conduitio/conduit-connector-sdk"
)

func main() {
	if err := follow(context.Background(), os.Args[1], filepath.Join(os.Args[2], "position")); err != nil {
		log.Fatal(err)
	}
}

// follow reads from the stored position until the stream fails, or up to the row at which it is to be interrupted.
func follow(ctx context.Context, url, positionFile string) (err error) {
	source := postgres.NewSource()
	settings := map[string]string{
		"url":    url + "&wal_sender_timeout=4s", // so that the connector often confirms keepalives
		"tables": "appended", "logrepl.slotName": "conduit", "logrepl.publicationName": "shop", "logrepl.withAvroSchema": "false",
	}
	if err := sdk.Util.ParseConfig(ctx, settings, source.Config(), postgres.Connector.NewSpecification().SourceParams); err != nil {
		return err
	}
	position, err := os.ReadFile(positionFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := source.Open(ctx, position); err != nil {
		return err
	}
	if position == nil {
		fmt.Println("ready")
	}
	defer func() {
		if position != nil {
			err = errors.Join(err, os.WriteFile(positionFile, position, 0o600))
		}
	}()
	for interrupted := false; !interrupted; {
		records, err := source.ReadN(ctx, 1000)
		if err != nil {
			return err
		}
		for _, record := range records {
			row := record.Payload.After.(opencdc.StructuredData)
			line := fmt.Sprint(row["client"], " ", row["number"])
			fmt.Println(line)
			interrupted = interrupted || line == "63 30000"
			if err := source.Ack(ctx, record.Position); err != nil {
				return err
			}
			position = record.Position
		}
	}
	fmt.Println("interrupted")
	return nil
}
