package pmi

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

// play takes lines "RANK REQUEST" and "RANK exit", and returns the replies as "RANK REPLY", up to the first error.
func play(s *Server, script string) (transcript string) {
	for line := range strings.Lines(script) {
		digits, request, _ := strings.Cut(line, " ")
		n, _ := strconv.ParseUint(digits, 10, 8)
		rank := int(n) % len(s.ranks)
		var replies []Reply
		var err error
		if strings.TrimSpace(request) == "exit" {
			err = s.Exited(rank)
		} else {
			replies, err = s.Handle(rank, request)
		}
		for _, r := range replies {
			transcript += fmt.Sprint(r.Rank, " ", r.Line)
		}
		if err != nil {
			return transcript + err.Error()
		}
	}
	return transcript
}

const (
	hello   = " cmd=init pmi_version=1 pmi_subversion=1\n"
	welcome = " cmd=response_to_init pmi_version=1 pmi_subversion=1 rc=0\n"
)

var conversations = []struct{ name, script, want string }{
	{
		"the layout", "0 cmd=get kvsname=step key=PMI_process_mapping\n2 cmd=get_universe_size",
		"0 cmd=get_result rc=0 msg=success value=(vector,(0,1,2),(1,1,1))\n2 cmd=universe_size size=3\n",
	},
	{
		"an exchange", "0 cmd=put key=a value=x=y\n0 cmd=barrier_in\n1 cmd=barrier_in\n2 cmd=get key=b\n" +
			"2 cmd=barrier_in\n1 cmd=get key=a\n1 cmd=barrier_in",
		"0 cmd=put_result rc=0 msg=success\n2 cmd=get_result rc=-1 msg=key_not_found value=unknown\n" +
			"0 cmd=barrier_out\n1 cmd=barrier_out\n2 cmd=barrier_out\n1 cmd=get_result rc=0 msg=success value=x=y\n",
	},
	{"ranks without MPI", "1 exit\n0 exit\n2 exit", ""},
	{"a clean end", "0" + hello + "0 cmd=finalize\n0 exit", "0" + welcome + "0 cmd=finalize_ack\n"},
	{"a crash", "1" + hello + "1 exit", "1" + welcome + "task 1 ended without MPI_Finalize"},
	{"an exit before the barrier", "1 exit\n0 cmd=barrier_in", "task 1 has ended, and others wait for it in a barrier"},
	{"an exit during it", "0 cmd=barrier_in\n2 exit", "task 2 has ended, and others wait for it in a barrier"},
	{"an abort", "2 cmd=abort exitcode=7", "task 2 aborted with code 7"},
	{
		"entering twice", "0 cmd=barrier_in\n0 cmd=barrier_in",
		"task 0 sent a PMI request while it waited in the barrier",
	},
	{
		"spawning", "0 mcmd=spawn",
		`task 0 sent "mcmd=spawn", which is not supported; only PMI-1 without spawning and names is`,
	},
	{
		"a long value", "0 cmd=put key=a value=" + strings.Repeat("x", maxValueBytes+1),
		"0 cmd=put_result rc=-1 msg=invalid_length\n",
	},
	{
		"a long line", "0 " + strings.Repeat("x", MaxLineBytes+1),
		"task 0 sent a PMI line of more than 2048 bytes (MaxLineBytes)",
	},
}

func TestConversations(t *testing.T) {
	for _, c := range conversations {
		if got := play(New([]int{2, 1}), c.script); got != c.want {
			t.Errorf("%s: got\n%s\nwant\n%s", c.name, got, c.want)
		}
	}
}

func TestTheMapIsBounded(t *testing.T) {
	s, value := New([]int{1}), strings.Repeat("v", maxValueBytes)
	for i := range MaxMapBytes / maxValueBytes {
		s.put(strconv.Itoa(i), value)
	}
	if got := s.put("another", value); !strings.Contains(got, "MaxMapBytes") {
		t.Errorf("a put to a full map: got %s", got)
	}
	if got := s.put("0", value); !strings.HasPrefix(got, "rc=0") {
		t.Errorf("replacing a value in a full map: got %s", got)
	}
}

func FuzzHandle(f *testing.F) {
	for _, c := range conversations {
		f.Add(c.script)
	}
	f.Fuzz(func(t *testing.T, script string) {
		s := New([]int{2, 1})
		for line := range strings.Lines(play(s, script)) {
			if len(line) > MaxLineBytes {
				t.Errorf("a reply of %d bytes", len(line))
			}
		}
		if s.waiting > len(s.ranks) || s.exited > len(s.ranks) {
			t.Errorf("of %d ranks, %d wait and %d have exited", len(s.ranks), s.waiting, s.exited)
		}
	})
}
