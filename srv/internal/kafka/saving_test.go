package kafka

import (
	"testing"
	"time"

	"missingos/srv/dc/unattended"
	"missingos/srv/internal/unattendedtest"
)

func TestMembersThatCannotBeSavedAreReportedUnlessAnUpgradeIsTheCause(t *testing.T) {
	withCoordinator(t, func(p *partitioned) {
		p.world.Release013.Store(true)
		p.enter("g")
		time.Sleep(10 * time.Minute)
		unattendedtest.WantNone(p.t, p.cfg.Log)
		p.world.Broken.Store(true)
		p.world.Release013.Store(false)
		time.Sleep(10 * time.Minute)
		unattendedtest.WantAlert(p.t, p.cfg.Log, unattended.Topics, "save the members of Kafka consumer groups")
		p.world.Broken.Store(false)
		time.Sleep(time.Minute)
		unattendedtest.WantNone(p.t, p.cfg.Log)
	})
}
