package service

import (
	"fmt"

	"missingos/scheduler/driver"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
)

// Warn adds a line about a task to its job's log, for the job's owner to read. Lines over the job's rate are dropped.
func (s *Service) Warn(t *driver.Task, text string) {
	b := store.Batch{Origin: store.Origin{
		UID: t.Owner.GetUid(), Job: t.Job, Source: fmt.Sprintf("job:%s/%d", t.Job, t.Attempt.GetTask()),
	}}
	b.Add(logs.Warn, []byte(text))
	s.offer(&b)
}
