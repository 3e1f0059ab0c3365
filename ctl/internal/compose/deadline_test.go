package compose

import (
	"testing"
	"time"

	"missingos/scheduler/jobspec"
)

var slowImage = &jobspec.Check{
	Command: []string{"ok"}, Grace: time.Hour, Interval: time.Second, Timeout: time.Second, Failures: 30,
}

func TestStartTimeoutFollowsTheFileAndTheImage(t *testing.T) {
	for _, c := range []struct {
		check string
		image *jobspec.Check
		want  time.Duration
	}{
		{"", nil, 0},
		{"disable: true", slowImage, 0},
		{"test: ok, start_period: 15m", nil, 18 * time.Minute},
		{"test: ok, interval: 50s, timeout: 10s, retries: 20", nil, 20 * time.Minute},
		{"test: ok, interval: 8000h, retries: 1000", nil, jobspec.MaxTime},
		{"", slowImage, 61 * time.Minute},
		{"test: other, retries: 60", slowImage, 62 * time.Minute},
	} {
		s := mustTranslate(t, t.TempDir(), "services: {a: {image: a, healthcheck: {"+c.check+"}}}").Services[0]
		s.UseImageCheck(c.image)
		if got := s.StartTimeout(); got != c.want {
			t.Errorf("%s: got %v, want %v", c.check, got, c.want)
		}
	}
}

func TestOnlyAServiceWithoutDataIsRolledBackUnasked(t *testing.T) {
	for keys, want := range map[string]bool{
		"":                                  true,
		"volumes: [./a:/a:ro]":              true,
		"healthcheck: {test: ok}":           true,
		"volumes: [./a:/a]":                 false,
		"x-dc: {volumes: {/a: {local: a}}}": false,
		"volumes: [./a:/a], x-dc: {update: {rollback: true}}":                    true,
		"volumes: [./a:/a], deploy: {update_config: {failure_action: rollback}}": true,
	} {
		s := mustTranslate(t, t.TempDir(), "services: {a: {image: a, "+keys+"}}").Services[0]
		s.UseImageCheck(slowImage)
		spec := specOf(t, s)
		grace := spec.HealthWith(slowImage).Grace
		if spec.Update.Rollback != want || spec.Update.Deadline != 66*time.Minute || grace != time.Hour {
			t.Errorf("%s: got %+v, and a start period of %v", keys, spec.Update, grace)
		}
	}
}
