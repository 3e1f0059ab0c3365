package work

// A ProgramStatus is a [Program] as the status of a task and the web page show it.
type ProgramStatus struct {
	Name     string `json:"name"`
	Kind     string `json:"kind"` // before or sidecar
	State    string `json:"state"`
	PID      uint32 `json:"pid"`
	Restarts uint32 `json:"restarts"`
	Ready    bool   `json:"ready"`
	Reason   string `json:"reason"`
}

// ProgramStatuses describes the programs of the task's latest attempt.
func (t *Task) ProgramStatuses() (all []ProgramStatus) {
	for _, p := range t.Programs {
		kind := "before"
		if p.Sidecar {
			kind = "sidecar"
		}
		all = append(all, ProgramStatus{p.Name, kind, Word(p.State), p.Pid, p.Restarts, p.Ready, p.Reason})
	}
	return all
}
