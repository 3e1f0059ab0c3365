package slurm

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc/work"
)

// answerWith makes a plain file that is read like a clone file: the request overwrites its leading spaces.
func answerWith(path string, answer []byte) error {
	padded := append([]byte(strings.Repeat(" ", 1024)), answer...)
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, padded, 0o600))
}

// The session that delivers a signal breaks when the task ends, which is before the scheduler knows of that.
func TestASignalMayEndItsJob(t *testing.T) {
	for name, c := range map[string]struct {
		args  string
		array *work.BatchArray
		ends  time.Duration
		want  exitStatus
	}{
		"steps":           {"-s USR1 6", nil, time.Second, 0},
		"script too":      {"-f -s USR1 6", nil, time.Second, 0},
		"array's scripts": {"-f -s USR1 6", &work.BatchArray{Step: 1}, time.Second, 0},
		"the job runs on": {"-s USR1 6", nil, time.Hour, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			mount, began, said := t.TempDir(), time.Now(), &strings.Builder{}
			e := &Env{Stderr: said, Cause: func(error) string { return "" }}
			e.Mount = func() (string, error) {
				b := batchOf(6, "j", "running", runningTask(0, "n1", 9))
				if time.Since(began) >= c.ends {
					b = batchOf(6, "j", "succeeded", endedTask(0, "succeeded", 0))
				}
				b.Dir, b.Array = "j-6", c.array
				answer, err := json.Marshal(b)
				return mount, errors.Join(err, answerWith(mount+"/jobs/.dc/query", answer),
					answerWith(mount+"/jobs/j-6/tasks/0/session", []byte(`{"started":true}`)))
			}
			if got := scancel(t.Context(), e, strings.Fields(c.args)); got != c.want {
				t.Errorf("%s: got %v, want %v: %s", name, got, c.want, said)
			}
		})
	}
}
