package pmi

import (
	"fmt"
	"strconv"
	"strings"
)

// Limits of the protocol.
const (
	MaxLineBytes = 2048
	MaxMapBytes  = 32 << 20 // of all entries together

	maxKeyBytes   = 64
	maxValueBytes = 1024
	entryBytes    = 64 // what an entry costs beside its key and value
)

const mapName = "step"

// A Server serves the ranks of one step. After any error the step cannot go on, and its ranks must be killed.
type Server struct {
	ranks    []state
	waiting  int // in the barrier
	exited   int
	first    int // the rank that exited first
	values   map[string]string
	mapBytes int
}

type state struct{ initialized, waiting, exited bool }

// A Reply is a line for a rank, with its newline.
type Reply struct {
	Rank int
	Line string
}

// An Abort is the error after a rank has called MPI_Abort.
type Abort struct{ Rank, Code int }

func (a Abort) Error() string { return fmt.Sprintf("task %d aborted with code %d", a.Rank, a.Code) }

// New returns a server for consecutive ranks, of which node i has layout[i].
func New(layout []int) *Server {
	mapping, size := "(vector", 0
	for first, next := 0, 0; first < len(layout); first = next {
		for ; next < len(layout) && layout[next] == layout[first]; next++ {
			size += layout[next]
		}
		mapping += fmt.Sprintf(",(%d,%d,%d)", first, next-first, layout[first])
	}
	return &Server{ranks: make([]state, size), values: map[string]string{"PMI_process_mapping": mapping + ")"}}
}

// Handle takes a line of a rank. There is no reply while the rank waits in the barrier.
func (s *Server) Handle(rank int, line string) ([]Reply, error) {
	if len(line) > MaxLineBytes {
		return nil, fmt.Errorf("task %d sent a PMI line of more than %d bytes (MaxLineBytes)", rank, MaxLineBytes)
	}
	fields, r := map[string]string{}, &s.ranks[rank]
	for word := range strings.FieldsSeq(line) {
		key, value, _ := strings.Cut(word, "=")
		fields[key] = value
	}
	var answer string
	switch cmd := fields["cmd"]; {
	case cmd == "abort":
		code, err := strconv.Atoi(fields["exitcode"])
		if err != nil {
			code = 1
		}
		return nil, Abort{rank, code}
	case r.exited: // a process that it has left behind
		return nil, nil
	case r.waiting:
		return nil, fmt.Errorf("task %d sent a PMI request while it waited in the barrier", rank)
	case cmd == "init" && fields["pmi_version"] == "1":
		r.initialized, answer = true, "response_to_init pmi_version=1 pmi_subversion=1 rc=0"
	case cmd == "get_maxes":
		answer = fmt.Sprintf("maxes kvsname_max=256 keylen_max=%d vallen_max=%d", maxKeyBytes, maxValueBytes)
	case cmd == "get_appnum":
		answer = "appnum appnum=0"
	case cmd == "get_universe_size":
		answer = fmt.Sprint("universe_size size=", len(s.ranks))
	case cmd == "get_my_kvsname":
		answer = "my_kvsname kvsname=" + mapName
	case cmd == "put":
		answer = "put_result " + s.put(fields["key"], fields["value"])
	case cmd == "get":
		answer = "get_result " + s.get(fields["key"])
	case cmd == "barrier_in":
		return s.enterBarrier(r)
	case cmd == "finalize":
		r.initialized, answer = false, "finalize_ack"
	default:
		return nil, fmt.Errorf("task %d sent %.80q, which is not supported; only PMI-1 without spawning and names is",
			rank, strings.TrimSpace(line))
	}
	return []Reply{{rank, "cmd=" + answer + "\n"}}, nil
}

func (s *Server) put(key, value string) string {
	size := s.mapBytes + len(key) + len(value) + entryBytes
	if old, has := s.values[key]; has {
		size -= len(key) + len(old) + entryBytes
	}
	switch {
	case key == "" || len(key) > maxKeyBytes || len(value) > maxValueBytes:
		return "rc=-1 msg=invalid_length"
	case size > MaxMapBytes:
		return "rc=-1 msg=MaxMapBytes_exceeded"
	}
	s.values[strings.Clone(key)], s.mapBytes = strings.Clone(value), size
	return "rc=0 msg=success"
}

func (s *Server) get(key string) string {
	if value, has := s.values[key]; has {
		return "rc=0 msg=success value=" + value
	}
	return "rc=-1 msg=key_not_found value=unknown"
}

func (s *Server) enterBarrier(r *state) (replies []Reply, _ error) {
	r.waiting = true
	if s.waiting++; s.exited > 0 || s.waiting < len(s.ranks) {
		return nil, s.checkBarrier()
	}
	s.waiting = 0
	for rank := range s.ranks {
		s.ranks[rank].waiting = false
		replies = append(replies, Reply{rank, "cmd=barrier_out\n"})
	}
	return replies, nil
}

// Exited notes the end of a rank. It returns an error if others would wait for that rank for ever.
func (s *Server) Exited(rank int) error {
	r := &s.ranks[rank]
	if r.exited {
		return nil
	}
	if r.exited, s.exited = true, s.exited+1; s.exited == 1 {
		s.first = rank
	}
	switch {
	case s.exited == len(s.ranks):
		return nil
	case r.initialized:
		return fmt.Errorf("task %d ended without MPI_Finalize", rank)
	}
	return s.checkBarrier()
}

func (s *Server) checkBarrier() error {
	if s.waiting > 0 && s.exited > 0 {
		return fmt.Errorf("task %d has ended, and others wait for it in a barrier", s.first)
	}
	return nil
}
