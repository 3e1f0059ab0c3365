package legacy

import (
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// State gives the last job id and fencing token.
func State(r storage.Reader) *command.JobState {
	s, _ := load(r, stateKey, &command.JobState{})
	return s
}

// First gives a job that has not been handed over; nil if there is none.
func First(r storage.Reader) *command.JobRecord {
	for _, v := range r.Scan(under([]byte{rowJob})) {
		j := &command.JobRecord{}
		codec.Decode(v, j)
		return j
	}
	return nil
}

// Take removes a job, and gives it with its tasks by index, of which those never placed are nil. It gives nil if there is no such job.
func Take(tx storage.Tx, name string) (*command.JobRecord, []*command.JobTask) {
	t := &turn{tx: tx}
	j, ok := t.job(name)
	if !ok {
		return nil, nil
	}
	tasks := make([]*command.JobTask, j.Shape.Count)
	for _, k := range t.keys(key(rowTask, j.Id)) {
		task, _ := load(tx, k, &command.JobTask{})
		index := last(k, 1)
		if index < uint64(len(tasks)) {
			tasks[index] = task
		}
		tx.Delete(key(rowOn, task.Node, j.Id, index))
	}
	for _, row := range []byte{rowID, rowTask, rowFresh, rowWait, rowEvent} {
		for _, k := range t.keys(key(row, j.Id)) {
			tx.Delete(k)
		}
	}
	tx.Delete(jobKey(name))
	return j, tasks
}
