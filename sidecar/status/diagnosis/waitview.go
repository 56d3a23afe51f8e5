package diagnosis

import (
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// TransactionViewOf describes the transaction of an entry for paxosctl and the console.
func TransactionViewOf(e *diagnosispb.Entry) admin.TransactionView {
	return admin.TransactionView{Xid: e.GetXid(), Database: e.GetDatabase(), Rows: e.GetRows(), Bytes: e.GetBytes(), TraceID: e.GetTraceId()}
}

// WaitViewOf does the same for a wait; it returns nil for nil.
func WaitViewOf(w *diagnosispb.Wait) *admin.WaitView {
	if w == nil {
		return nil
	}
	milliseconds := func(ns int64) float64 { return float64(time.Duration(ns).Microseconds()) / 1000 }
	v := &admin.WaitView{MS: milliseconds(w.GetTotalNs()), Cause: w.GetCause(), Description: w.GetDescription(), CauseMS: milliseconds(w.GetCauseNs()), Region: w.GetRegion()}
	if w.GetBehind() != nil {
		v.Behind = new(TransactionViewOf(w.GetBehind()))
	}
	return v
}
