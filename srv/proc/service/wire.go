package service

import (
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/proc"
)

func encodeRef(r proc.Ref) *dcpb.ProcRef { return &dcpb.ProcRef{Pid: int32(r.PID), Id: r.ID} }
func decodeRef(r *dcpb.ProcRef) proc.Ref { return proc.Ref{PID: int(r.GetPid()), ID: r.GetId()} }

func encodeProcess(p *proc.Process) *dcpb.ProcProcess {
	w := &dcpb.ProcProcess{
		Pid: int32(p.PID), Ppid: int32(p.PPID), Id: p.ID, Uid: p.UID, Gid: p.GID, User: p.User, Job: p.Job,
		Task: p.Task, State: p.State, Cpu: p.CPU, CpuMs: p.CPUMs, AgeMs: p.AgeMs, RssBytes: p.RSSBytes,
		Threads: int32(p.Threads), Name: p.Name, Command: p.Command, Program: p.Program,
	}
	if !p.Started.IsZero() {
		w.Started = p.Started.Unix()
	}
	return w
}

func decodeProcess(node string, w *dcpb.ProcProcess) proc.Process {
	p := proc.Process{
		Node: node, PID: int(w.Pid), PPID: int(w.Ppid), ID: w.Id, UID: w.Uid, GID: w.Gid, User: w.User, Job: w.Job,
		Task: w.Task, State: w.State, CPU: w.Cpu, CPUMs: w.CpuMs, AgeMs: w.AgeMs, RSSBytes: w.RssBytes,
		Threads: int(w.Threads), Name: w.Name, Command: w.Command, Program: w.Program,
	}
	if w.Started != 0 {
		p.Started = time.Unix(w.Started, 0).UTC()
	}
	return p
}

func encodeStatus(s *proc.Status) *dcpb.ProcStatusReply {
	u := &s.Usage
	w := &dcpb.ProcStatusReply{
		Process: encodeProcess(&s.Process), RealUid: s.RealUID, RealGid: s.RealGID, ProcessGroup: int32(s.ProcessGroup),
		Session: int32(s.Session), Nice: int32(s.Nice), Blocked: s.Blocked, UserMs: u.UserMs, SystemMs: u.SystemMs,
		VirtualBytes: u.VirtualBytes, PeakRssBytes: u.PeakRSSBytes, SwapBytes: u.SwapBytes, MinorFaults: u.MinorFaults,
		MajorFaults: u.MajorFaults, VoluntarySwitches: u.VoluntarySwitches, InvoluntarySwitches: u.InvoluntarySwitches,
	}
	if io := u.IO; io != nil {
		w.Io = &dcpb.ProcStatusReply_IO{
			ReadBytes: io.ReadBytes, WrittenBytes: io.WrittenBytes,
			DiskReadBytes: io.DiskReadBytes, DiskWrittenBytes: io.DiskWrittenBytes,
		}
	}
	return w
}

func decodeStatus(node string, w *dcpb.ProcStatusReply) proc.Status {
	s := proc.Status{
		RealUID: w.RealUid, RealGID: w.RealGid, ProcessGroup: int(w.ProcessGroup), Session: int(w.Session),
		Nice: int(w.Nice), Blocked: w.Blocked,
		Usage: proc.Usage{
			UserMs: w.UserMs, SystemMs: w.SystemMs, VirtualBytes: w.VirtualBytes, PeakRSSBytes: w.PeakRssBytes,
			SwapBytes: w.SwapBytes, MinorFaults: w.MinorFaults, MajorFaults: w.MajorFaults,
			VoluntarySwitches: w.VoluntarySwitches, InvoluntarySwitches: w.InvoluntarySwitches,
		},
	}
	if w.Process != nil {
		s.Process = decodeProcess(node, w.Process)
	}
	if io := w.Io; io != nil {
		s.Usage.IO = &proc.IO{
			ReadBytes: io.ReadBytes, WrittenBytes: io.WrittenBytes,
			DiskReadBytes: io.DiskReadBytes, DiskWrittenBytes: io.DiskWrittenBytes,
		}
	}
	return s
}
