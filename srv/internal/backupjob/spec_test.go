package backupjob

import (
	"bytes"
	"testing"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc/work"
)

func throughSpec(t *testing.T, wanted *cutpb.Schedule) *schedule {
	t.Helper()
	spec, err := formatSpec(wanted)
	s := scheduleOf(&work.Job{Kind: work.Job_CRON}, &work.Version{Spec: spec})
	if err != nil || s == nil || !proto.Equal(s.Schedule, wanted) {
		t.Fatalf("this spec does not give its schedule back (%v):\n%.500s", err, spec)
	}
	return s
}

func FuzzSpec(f *testing.F) {
	f.Add("/mnt/a \"b\"\n#dc $HOME", []byte{0, 255})
	f.Add("s3://backups/dc", make([]byte, 50_000))
	f.Fuzz(func(t *testing.T, destination string, sealed []byte) {
		if destination != "" && utf8.ValidString(destination) && len(destination)+len(sealed) < 70_000 {
			throughSpec(t, &cutpb.Schedule{
				Destination: destination, Sealed: sealed, EverySeconds: 1, Nodes: []string{"n1", "n2"},
			})
		}
	})
}

func TestTimeOfDay(t *testing.T) {
	s := throughSpec(t, &cutpb.Schedule{Destination: "/b", EverySeconds: 86400, At: "03:20"})
	if got := time.Duration(s.nextMs(&work.Job{})) * time.Millisecond; got != 3*time.Hour+20*time.Minute {
		t.Errorf("the first run after midnight is at %v", got)
	}
}

func TestOnlyAHostJobOfRootIsASchedule(t *testing.T) {
	spec, err := formatSpec(&cutpb.Schedule{Destination: "/b", EverySeconds: 1})
	if err != nil {
		t.Fatal(err)
	}
	for uid, spec := range [][]byte{bytes.Replace(spec, []byte("host=true"), nil, 1), spec} {
		j := &work.Job{Kind: work.Job_CRON, Owner: &work.Owner{Uid: uint32(uid)}}
		if scheduleOf(j, &work.Version{Spec: spec}) != nil {
			t.Errorf("this job of uid %d counts as the schedule:\n%s", uid, spec)
		}
	}
}
