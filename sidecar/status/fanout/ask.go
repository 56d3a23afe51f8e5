package fanout

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// OwnLimit is the time limit of a question that sets its own.
const OwnLimit time.Duration = 0

// Answer is what a question has returned for one region.
type Answer[T any] struct {
	Region string
	Value  T
	Err    error

	arrived int64 // 1 for the first answer
}

// Answers has the result of Ask.
type Answers[T any] struct {
	All []Answer[T] // in the order in which the regions were given

	within   time.Duration
	question func(ctx context.Context, region string) (T, error)
}

// Ask calls question for all regions at once, and returns when each call has. Their context ends after within.
// A caller that must act on an early answer does so in question.
func Ask[T any](ctx context.Context, regions []string, within time.Duration, question func(ctx context.Context, region string) (T, error)) Answers[T] {
	a := Answers[T]{All: make([]Answer[T], len(regions)), within: within, question: question}
	for i, region := range regions {
		a.All[i].Region = region
	}
	a.ask(ctx, func(*Answer[T]) bool { return true })
	return a
}

// Tell is Ask for a caller that has no use for the answers.
func Tell(ctx context.Context, regions []string, within time.Duration, call func(ctx context.Context, region string)) {
	Ask(ctx, regions, within, func(ctx context.Context, region string) (struct{}, error) {
		call(ctx, region)
		return struct{}{}, nil
	})
}

// Again repeats the question, with a new time limit, to the regions for which it has failed. A busy region misses single
// questions, so one miss must not make a command fail, or show that a region is gone. The other answers stay.
func (a Answers[T]) Again(ctx context.Context) Answers[T] {
	a.All = slices.Clone(a.All)
	a.ask(ctx, func(one *Answer[T]) bool { return one.Err != nil })
	return a
}

func (a Answers[T]) ask(ctx context.Context, wanted func(*Answer[T]) bool) {
	if a.within != OwnLimit {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.within)
		defer cancel()
	}
	var last int64
	for i := range a.All {
		last = max(last, a.All[i].arrived)
	}
	var arrived atomic.Int64
	var asking sync.WaitGroup
	question := a.question
	for i := range a.All {
		if one := &a.All[i]; wanted(one) {
			asking.Go(func() {
				one.Value, one.Err = question(ctx, one.Region)
				one.arrived = last + arrived.Add(1)
			})
		}
	}
	asking.Wait()
}

// Values returns a value for each region, in their order, also if it has come with an error.
func (a Answers[T]) Values() []T {
	values := make([]T, len(a.All))
	for i := range a.All {
		values[i] = a.All[i].Value
	}
	return values
}

// ByRegion returns the values of the regions that have answered.
func (a Answers[T]) ByRegion() map[string]T {
	values := make(map[string]T, len(a.All))
	for _, one := range a.All {
		if one.Err == nil {
			values[one.Region] = one.Value
		}
	}
	return values
}

// NearestFirst returns the values of the regions that have answered, in the order of their arrival.
func (a Answers[T]) NearestFirst() (values []T) {
	for _, one := range slices.SortedFunc(slices.Values(a.All), func(x, y Answer[T]) int { return cmp.Compare(x.arrived, y.arrived) }) {
		if one.Err == nil {
			values = append(values, one.Value)
		}
	}
	return values
}

// Silent returns the sorted names of the regions for which the question has failed.
func (a Answers[T]) Silent() (regions []string) {
	for _, one := range a.All {
		if one.Err != nil {
			regions = append(regions, one.Region)
		}
	}
	slices.Sort(regions)
	return regions
}
