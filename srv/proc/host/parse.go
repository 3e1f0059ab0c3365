package host

import (
	"bytes"
	"errors"
	"strconv"

	"missingos/srv/dc"
)

// tickMs is the unit of the times in /proc/PID/stat. USER_HZ is 100 on every architecture that Go supports.
const tickMs = 10

var errFormat = errors.New("a file of /proc has an unknown format")

// The positions of the user and group ids in a line of /proc/PID/status.
const (
	realID = iota
	effectiveID
	savedID
)

// status is what proc_pid_status(5) says.
type status struct {
	name, state                 string
	tgid, ppid, threads         int
	uids, gids                  [3]uint32
	capabilities                uint64 // the permitted set
	contained                   bool   // it is in the user namespace of a task, whose root is shown as 0
	inImage                     bool   // see Host.showAsOwner
	kernelThread                bool   // not known before Linux 6.4
	rss, peakRSS, virtual, swap int64  // bytes
	voluntary, involuntary      int64  // context switches
	innerPID                    int    // in its own namespace
	ignored, caught             uint64 // signals
}

func parseStatus(text []byte) (s status, err error) {
	required := 0
	for line := range bytes.Lines(text) {
		key, value, _ := bytes.Cut(bytes.TrimSuffix(line, []byte("\n")), []byte(":\t"))
		switch string(key) {
		case "Name":
			s.name = unescapeName(value)
		case "State":
			s.state = string(value[:min(len(value), 1)])
		case "Tgid":
			s.tgid = int(number(value))
		case "PPid":
			s.ppid = int(number(value))
		case "Threads":
			s.threads = int(number(value))
		case "Uid":
			required |= parseIDs(value, &s.uids)
		case "Gid":
			required |= parseIDs(value, &s.gids) << 1
		case "CapPrm":
			if s.capabilities, err = strconv.ParseUint(string(value), 16, 64); err == nil {
				required |= 1 << 2
			}
		case "NStgid":
			s.innerPID = int(number(value[bytes.LastIndexByte(value, '\t')+1:]))
		case "SigIgn":
			s.ignored, _ = strconv.ParseUint(string(value), 16, 64)
		case "SigCgt":
			s.caught, _ = strconv.ParseUint(string(value), 16, 64)
		case "Kthread":
			s.kernelThread = number(value) == 1
		case "VmRSS":
			s.rss = number(value) << 10
		case "VmHWM":
			s.peakRSS = number(value) << 10
		case "VmSize":
			s.virtual = number(value) << 10
		case "VmSwap":
			s.swap = number(value) << 10
		case "voluntary_ctxt_switches":
			s.voluntary = number(value)
		case "nonvoluntary_ctxt_switches":
			s.involuntary = number(value)
		}
	}
	for i := range s.uids {
		s.contained = s.contained || s.uids[i] == dc.ContainedRoot || s.gids[i] == dc.ContainedRoot
		s.uids[i], s.gids[i] = clusterID(s.uids[i]), clusterID(s.gids[i])
	}
	if required != 0b111 { // permissions depend on these three
		return status{}, errFormat
	}
	return s, nil
}

// clusterID translates the host's id for the root of contained tasks to 0.
func clusterID(id uint32) uint32 {
	if id == dc.ContainedRoot {
		return 0
	}
	return id
}

// unescapeName undoes the kernel's two escapes, \n and \\.
func unescapeName(value []byte) string {
	name := make([]byte, 0, len(value))
	for i := 0; i < len(value); i++ {
		c := value[i]
		if c == '\\' && i+1 < len(value) {
			if i++; value[i] == 'n' {
				c = '\n'
			}
		}
		name = append(name, c)
	}
	return string(name)
}

// parseIDs returns 1 if value starts with three ids, and 0 otherwise.
func parseIDs(value []byte, ids *[3]uint32) int {
	for i := range ids {
		var word []byte
		word, value, _ = bytes.Cut(value, []byte("\t"))
		id, err := strconv.ParseUint(string(word), 10, 32)
		if err != nil {
			return 0
		}
		ids[i] = uint32(id)
	}
	return 1
}

// number reads the first word of value; 0 if that is no number.
func number(value []byte) int64 {
	word, _, _ := bytes.Cut(bytes.TrimLeft(value, " "), []byte(" "))
	n, _ := strconv.ParseInt(string(word), 10, 64)
	return n
}

// stat is what only proc_pid_stat(5) says.
type stat struct {
	group, session, nice     int
	minorFaults, majorFaults int64
	userMs, systemMs         int64
	startMs                  int64 // since the machine booted
}

func parseStat(text []byte) (stat, error) {
	const first, last = 3, 22 // the numbers of the fields in the manual
	// The name in parentheses can contain anything, and no later field has a parenthesis.
	end := bytes.LastIndex(text, []byte(") "))
	if end < 0 {
		return stat{}, errFormat
	}
	var f [last + 1]int64
	rest := text[end+len(") "):]
	for i := first; i <= last; i++ {
		word, after, found := bytes.Cut(rest, []byte(" "))
		if !found {
			return stat{}, errFormat
		}
		if rest = after; i > first {
			f[i] = number(word)
		}
	}
	return stat{
		group: int(f[5]), session: int(f[6]), minorFaults: f[10], majorFaults: f[12],
		userMs: f[14] * tickMs, systemMs: f[15] * tickMs, nice: int(f[19]), startMs: f[22] * tickMs,
	}, nil
}
