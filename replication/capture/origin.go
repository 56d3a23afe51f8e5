package capture

import (
	"context"
	"encoding/json"
	"fmt"

	"quorate/replication/entry"
)

// onOriginChange keeps the row that a message with entry.OriginPrefix stands for. Followers, repairs and restores then
// treat the position of a replication origin as any other row of its transaction.
func (d *decoder) onOriginChange(ctx context.Context, content []byte) error {
	var change struct {
		Op, Name string
		Position string `json:"remote_lsn"`
	}
	if err := json.Unmarshal(content, &change); err != nil {
		return fmt.Errorf("decode the change of a replication origin: %w", err)
	}
	row, err := entry.OriginChange(change.Op, change.Name, change.Position)
	if err != nil {
		return err
	}
	if err := d.builder.Define([]byte(entry.OriginRelation)); err != nil {
		return err
	}
	d.isIn("")
	return d.keep(ctx, row)
}
