package losses

import "missingos/srv/dc/work"

// An AttemptID names an attempt of a task. The zero value stands for all programs outside tasks.
type AttemptID struct {
	taskID
	number uint32
}

type taskID struct {
	job   uint64
	index uint32
}

// IDOf names a.
func IDOf(a *work.Attempt) AttemptID {
	return AttemptID{taskID{a.GetJob(), a.GetTask()}, a.GetNumber()}
}

// Work is the reverse.
func (id AttemptID) Work() *work.Attempt {
	return &work.Attempt{Job: id.job, Task: id.index, Number: id.number}
}
