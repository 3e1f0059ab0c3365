package topic_test

import (
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc/unattended"
	"missingos/srv/internal/unattendedtest"
)

func TestRetentionThatKeepsFailingIsReported(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		w.set(func(s *client.TopicSettings) { s.Retention = time.Minute })
		w.publish("a b")
		w.Broken.Store(true)
		time.Sleep(time.Hour)
		unattendedtest.WantAlert(w.t, w.Log, unattended.Topics, "apply a topic's retention")
		w.Broken.Store(false)
		time.Sleep(5 * time.Minute)
		unattendedtest.WantNone(w.t, w.Log)
		w.equal(w.logs(), "")
	})
}
