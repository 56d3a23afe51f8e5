package pgroles

import "context"

// undoingUnreadable runs end, which terminates sessions that wait with changes of roles or settings. Then it undoes
// the changes that are not UTF-8, because no region could compare or send the state of the roles with them.
func (v *Vetter) undoingUnreadable(ctx context.Context, end func() error) error {
	before, err := v.committed.SharedTexts(ctx)
	if err == nil {
		err = end()
	}
	if err != nil {
		return err
	}
	found, err := v.committed.UndoUnreadable(ctx, before)
	if len(found) > 0 {
		v.log.Warn("undid a command that stored a name or a setting in another encoding than UTF8, and terminated its session: run the command in a replicated database", "texts", found)
	}
	return err
}

// endUnreadable deals with the commits because of which the state of the roles could not be read.
func (v *Vetter) endUnreadable(ctx context.Context) error {
	return v.undoingUnreadable(ctx, func() error { return v.committed.EndInOtherEncodings(ctx, v.suspects) })
}
