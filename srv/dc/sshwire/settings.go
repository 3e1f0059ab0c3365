package sshwire

import "encoding/json"

const (
	// GatewayJob is the name of root's job that runs the gateways.
	GatewayJob = "ssh"
	// SettingsVariable has the [Settings] in the env of that job's spec, in JSON.
	SettingsVariable = "DC_SSH_SETTINGS"
	// SessionVariable is set in a session, to the name of its job.
	SessionVariable = "DC_SSH_SESSION"
	// HostKeyFile is the private host key in keydir.SSH, in the format of OpenSSH.
	HostKeyFile = "host_key"
	// Homes is the directory of /dc/data with the users' home directories.
	Homes = "home"
)

// Settings are the flags of `dcctl ssh start` that the daemons apply.
type Settings struct {
	AllowRoot bool
	// These are keys of each session's spec.
	CPU, Memory string
	Priority    *int
	Constraints []string
}

// SessionSpec is the spec of a session's job. It is a service, since those pass reservations.
func (s Settings) SessionSpec(name string, env map[string]string) ([]byte, error) {
	return json.Marshal(struct {
		Name        string            `json:"name"`
		Type        string            `json:"type"`
		Command     []string          `json:"command"`
		Env         map[string]string `json:"env,omitempty"`
		Ports       map[string]int    `json:"ports"`
		Restart     map[string]string `json:"restart"`
		Grace       string            `json:"grace"`
		CPU         string            `json:"cpu"`
		Memory      string            `json:"memory"`
		Priority    *int              `json:"priority,omitempty"`
		Constraints []string          `json:"constraints,omitempty"`
		Prefer      []string          `json:"prefer"`
	}{
		Name: name, Type: "service", Command: []string{TaskProgram, "task"}, Env: env,
		Ports: map[string]int{"ssh": 0}, Restart: map[string]string{"on": "never"}, Grace: "5s",
		CPU: s.CPU, Memory: s.Memory, Priority: s.Priority, Constraints: s.Constraints,
		Prefer: []string{"role == worker"},
	})
}
