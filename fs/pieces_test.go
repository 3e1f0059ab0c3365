package fs_test

import "testing"

func TestACloneFileCommitsOnlyWholeRequests(t *testing.T) {
	for name, c := range map[string]struct {
		script string
		sum    int
	}{
		"before the last close returns": {`{ echo 1; env echo 2; echo 3; } > t/sum`, 6},
		"a killed writer":               {`{ sh -c 'echo 1; kill -9 $$'; echo 2; } > t/sum; ls t`, 0},
		"the rest after EFBIG":          {`{ yes 1 | head -c 300000; echo 2; } > t/sum; ls t`, 0},
		"again after EFBIG":             {`exec 3<> t/sum; seq 99999 >&3; cat <&3; echo 2 >&3; cat <&3`, 2},
		"an orphan goes on": {`mkfifo $go; exec 3> t/sum; echo 1 >&3
			( (read < $go; echo 2 >&3; exec 3>&-) & ); exec 3>&-; echo > $go`, 3},
	} {
		t.Run(name, func(t *testing.T) {
			s, room := &sum{}, newMemory("t")
			room.extra["sum"] = s.file("t/sum")
			dir, _ := mount(t, room)
			out, _ := shell(t, dir, "go="+t.TempDir()+"/go; "+c.script)
			got, _ := s.last.Load().(int)
			if commits := int(s.committed.Load()); got != c.sum || commits != min(c.sum, 1) {
				t.Errorf("got %d in %d commits, want %d\n%s", got, commits, c.sum, out)
			}
		})
	}
}

func TestHalfACommandGoesOnAfterARestartButNotAfterACrash(t *testing.T) {
	s := readyMade(t)
	s.Want(`exec 5>ctl 6>ctl; printf 'do ' >&5; printf a >&5; printf '# not ' >&6`, "")
	s.Restart()
	s.Want(`echo b >&5; cat done`, "ab")
	s.Crash()
	s.Restart()
	s.WantStale(`echo do c >&6`, "")
}
