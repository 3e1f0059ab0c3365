package job_test

import (
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/internal/backupjob"
	"missingos/storage"
)

// backupTakes is how long each run of these schedules lasts.
const backupTakes = 5 * time.Minute

var daemon = dc.System(1)

// schedule submits a weekly schedule of backups, as that of a cluster.
func (c *cluster) schedule(ofCluster, destination string) {
	c.t.Helper()
	s, _ := proto.Marshal(&cutpb.Schedule{Cluster: ofCluster, Destination: destination, EverySeconds: 7 * 86400})
	c.mustTry(daemon, fmt.Sprintf(`%s schedule="@every 168h" host=true env=LIVES=%v env=BACKUP_SCHEDULE=%s`,
		backupjob.Name, backupTakes, base64.RawURLEncoding.EncodeToString(s)))
}

func (c *cluster) tellSchedule(verbs ...work.Control_Verb) {
	c.t.Helper()
	for _, verb := range verbs {
		c.mustControl(daemon, backupjob.Name, verb)
		time.Sleep(2 * time.Second)
	}
}

func (c *cluster) wantBackupAlerts(when, want string) {
	c.t.Helper()
	var names []string
	err := c.rep.Local(func(r storage.Reader) error {
		problems, _ := backupjob.Problems(r)
		for _, p := range problems {
			if p.Holds(c.rep.Clock()) {
				names = append(names, p.Name)
			}
		}
		return nil
	})
	if slices.Sort(names); err != nil || strings.Join(names, " ") != want {
		c.t.Errorf("%s the alerts are %v (%v), want %q", when, names, err, want)
	}
}

func TestAnAlertAboutBackupsEndsOnlyWithABackup(t *testing.T) {
	const start, stop, kill = work.Control_START, work.Control_STOP, work.Control_KILL
	killRun := func(c *cluster) {
		run := &work.Control{Job: c.job(backupjob.Name).Child, Verb: kill}
		if err := c.jobs.Control(c.as(daemon), run); err != nil {
			c.t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
	}
	for name, tt := range map[string]struct {
		trouble func(*cluster) // it ends the cause too, and leaves a run under way
		want    string
	}{
		"nothing":          {func(c *cluster) { c.schedule("", "/new"); c.tellSchedule(start) }, ""},
		"stop, then start": {func(c *cluster) { c.tellSchedule(stop, start, start) }, backupjob.Missed},
		"removed, then set": {func(c *cluster) {
			c.tellSchedule(stop, work.Control_FORGET)
			c.schedule("", "/new")
			c.tellSchedule(start)
		}, backupjob.Missed},
		"replaced by a job that succeeds, then set": {func(c *cluster) {
			c.tellSchedule(stop)
			c.mustTry(daemon, backupjob.Name+" env=LIVES=1s")
			c.awaitPhase(backupjob.Name, work.Job_SUCCEEDED)
			c.schedule("", "/new")
			c.tellSchedule(start)
		}, backupjob.Missed},
		"failed, then stop and start": {func(c *cluster) {
			c.tellSchedule(start)
			killRun(c)
			c.tellSchedule(stop, start, start)
		}, backupjob.Failed + " " + backupjob.Missed},
		"failed, then set": {func(c *cluster) {
			c.tellSchedule(start)
			killRun(c)
			c.schedule("", "/new")
			c.tellSchedule(start)
		}, backupjob.Failed},
		"a run finds its node late": {func(c *cluster) {
			c.nodes[0].wire.cut.Store(true)
			time.Sleep(time.Minute)
			c.tellSchedule(start)
			time.Sleep(15 * time.Minute)
			c.nodes[0].wire.cut.Store(false)
			c.within(time.Minute, "it runs", func() bool { return c.process(backupjob.Name+"/0") != nil })
		}, backupjob.Missed},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(c *cluster) {
				c.schedule("", "/old")
				c.tellSchedule(start)
				time.Sleep(backupTakes + time.Minute)
				c.wantBackupAlerts("at first", "")
				tt.trouble(c)
				c.wantBackupAlerts("during the next backup", tt.want)
				c.rep.Resign()
				c.rep.Lead()
				time.Sleep(time.Minute)
				c.wantBackupAlerts("with a new leader", tt.want)
				time.Sleep(backupTakes)
				c.wantBackupAlerts("after that backup", "")
			})
		})
	}
}

func TestTurningBackupsOffEndsTheirAlerts(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.schedule("", "/old")
		c.tellSchedule(work.Control_STOP, work.Control_FORGET)
		c.wantBackupAlerts("without the job", backupjob.Missed)
		_, err := c.jobs.Configure(c.as(daemon), &work.Settings{BackupAlerts: &work.BackupAlerts{}})
		if !errors.Is(err, dc.Invalid) {
			c.t.Errorf("setting the alerts gives %v", err)
		}
		if _, err := c.jobs.Configure(c.as(daemon), &work.Settings{ExpectsBackups: new(false)}); err != nil {
			c.t.Fatal(err)
		}
		c.wantBackupAlerts("when they are off", "")
		c.schedule("", "/new")
		c.wantBackupAlerts("with a later schedule", "")
	})
}

func TestStartingARestoredScheduleDoesNotEndItsAlert(t *testing.T) {
	acrossRestore(t, func(c *cluster) { c.schedule("old", "/old") }, func(c *restoredCluster) {
		c.wantState(backupjob.Name, work.Restored_SKIPPED, "dcctl backup schedule DEST")
		c.tellSchedule(work.Control_START)
		time.Sleep(time.Minute)
		c.wantBackupAlerts("after a start", backupjob.Missed)
		c.schedule("new", "/new")
		c.tellSchedule(work.Control_START)
		c.wantBackupAlerts("during the first backup", backupjob.Missed)
		time.Sleep(backupTakes + time.Minute)
		c.wantBackupAlerts("after it", "")
	})
}

func TestAScheduleWhoseNodesAreAllRemovedRaisesAnAlertAtOnce(t *testing.T) {
	simulate(t, 3, func(c *cluster) {
		s, _ := proto.Marshal(&cutpb.Schedule{Destination: "/b", EverySeconds: 7 * 86400, Nodes: []string{"n2", "n3"}})
		c.mustTry(daemon, backupjob.Name+` schedule="@every 168h" host=true env=BACKUP_SCHEDULE=`+
			base64.RawURLEncoding.EncodeToString(s))
		c.removeNode(2)
		c.wantBackupAlerts("with one of its nodes", "")
		c.removeNode(3)
		c.wantBackupAlerts("with none", backupjob.Missed)
	})
}
