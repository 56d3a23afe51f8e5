// Package fanout asks several regions at once, and watches them. It knows them only by their names.
//
// What is always true:
//
//   - A region that is slow or down delays no other region's question.
//   - Every region that was asked has an Answer, which may be an error.
//   - No goroutine outlives the call that has started it.
//
// Assumed: a question returns soon after its context has ended.
package fanout
