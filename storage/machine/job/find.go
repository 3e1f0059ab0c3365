package job

import (
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/tuple"
)

// Holding returns the job that has an id, as its own or as that of a task of its array. It is nil if there is none, or
// if the job has been removed.
func Holding(r storage.Reader, id uint64) *work.Job {
	j := ByID(r, id)
	if j == nil {
		span := storage.Span{Start: key(rowJob, id-min(id, dc.MaxJobTasks)), End: key(rowJob, id), Reverse: true}
		for _, v := range r.Scan(span) {
			j = decode[work.Job](v)
			break
		}
	}
	if j == nil || id-j.Id >= uint64(max(1, j.Ids)) {
		return nil
	}
	if _, removed := r.Get(key(rowEnded, 0, j.Id)); removed {
		return nil
	}
	return j
}

// LiveFrom yields the jobs that have not ended, from an id on.
func LiveFrom(r storage.Reader, id uint64) iter.Seq[*work.Job] {
	return indexed(r, rowLive, key(rowLive, id))
}

// EndedFrom yields the jobs that are kept in the order of their ends and ids, from these on.
func EndedFrom(r storage.Reader, endedMs int64, id uint64) iter.Seq[*work.Job] {
	return indexed(r, rowEnded, key(rowEnded, uint64(max(1, endedMs)), id))
}

// indexed yields the jobs whose ids end the keys of a row.
func indexed(r storage.Reader, row byte, start []byte) iter.Seq[*work.Job] {
	return func(yield func(*work.Job) bool) {
		for k := range r.Scan(storage.Span{Start: start, End: tuple.PrefixEnd(key(row)), KeysOnly: true}) {
			if j := ByID(r, last(k)); j != nil && !yield(j) {
				return
			}
		}
	}
}

// Shape reads the shape of a job's latest version.
func Shape(r storage.Reader, j *work.Job) *work.Shape {
	return load[work.Shape](r, key(rowShape, j.Id, uint64(j.Version)))
}
