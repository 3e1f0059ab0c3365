package ctl

import (
	"fmt"
	"io"
	"strings"
)

// commonCommands begin the help. With the lines around them and a prompt they fill a screen of 24 lines, so each has
// a summary that fits on one line, and a new one has to replace another.
var commonCommands = []struct{ name, summary string }{
	{"demo", "run a job on a local cluster, and kill a node meanwhile"},
	{"local up", "start a cluster on this machine"},
	{"local down", "stop that cluster, and keep its data"},
	{"status", "show nodes, replica health and free space"},
	{"doctor", "check the machines and the cluster"},
	{"alerts", "show what is wrong now, and what to do about it"},
	{"why", "explain your last error from a file under /dc"},
	{"log", "search or follow the cluster's log"},
	{"top", "show the busiest nodes, jobs and processes"},
	{"web login", "print a link that signs you in on the web page"},
	{"job run", "submit a job"},
	{"job ls", "list the jobs"},
	{"job logs", "print the output of a job's tasks"},
	{"job stop", "stop a job's tasks"},
	{"compose up", "start or update the services of a Compose file"},
	{"node token", "print the command that joins a machine to the cluster"},
	{"node drain", "move a node's tasks and replicas to other nodes"},
	{"node restart", "restart one node's daemon, or all of them one by one"},
	{"backup create", "back up the whole cluster while it is in use"},
	{"backup restore", "restore one file, directory, table or topic"},
}

// helpGroups put each noun under one heading. A group lists all verbs of its nouns, also the common ones.
var helpGroups = []struct {
	heading string
	nouns   []string
}{
	{"A cluster on this machine", []string{"demo", "local"}},
	{"Health and monitoring", []string{"status", "doctor", "alerts", "why", "log", "top", "ps", "metrics", "usage"}},
	{"Jobs", []string{"job"}},
	{"Parallel commands", []string{"each", "xargs", "map", "slurm"}},
	{"Containers and services", []string{"compose", "image", "volume", "ingress"}},
	{"Tracing and debugging", []string{"trace", "debug"}},
	{"Files", []string{"data"}},
	{"Tables", []string{"kv"}},
	{"Topics", []string{"topic"}},
	{"Locks and transactions", []string{"lock", "call"}},
	{"Endpoints for S3, Kafka and etcd", []string{"s3", "kafka", "etcd"}},
	{"Nodes, addresses, drives, replicas and upgrades", []string{"node", "address", "disk", "group", "upgrade"}},
	{"Backups", []string{"backup"}},
	{"Logins and certificates", []string{"ssh", "login", "logout", "web", "cert"}},
	{"About dcctl", []string{"help", "version", "completion"}},
}

const globalUsage = "usage: dcctl [--dir DIRECTORY] [--mount DIRECTORY] [--json] NOUN VERB ..."

const globalHelp = `Flags of every command:
  --dir DIRECTORY    the data directory of a node or of a local cluster
                     (default: $DC_DIR, /var/lib/dc or ./.dc-local)
  --mount DIRECTORY  where /dc is mounted
                     (default: $DC_MOUNT, the node's mount or /dc)
  --json             print JSON, usually an object on each line; what a file, a
                     taken message or another program gives stays unchanged

Exit status: 0 done, 1 failed, 2 wrong usage. A command's help lists any others.
Most commands only read and write files under /dc. Their help shows how to do
the same with echo and cat.
`

// listWidth is the column at which lists of commands are wrapped.
const listWidth = 80

// writeFirstScreen writes the common commands, and where to find the others.
func writeFirstScreen(w io.Writer) {
	fmt.Fprintln(w, globalUsage)
	writeCommon(w)
	fmt.Fprintln(w, "Run `dcctl help` for all commands, or `dcctl help NOUN [VERB]` for details.")
}

// writeOverview writes the common commands, and then all commands in their groups.
func writeOverview(w io.Writer) {
	fmt.Fprint(w, globalUsage, "\n\n")
	writeCommon(w)
	for _, group := range helpGroups {
		fmt.Fprintf(w, "\n%s:\n", group.heading)
		writeList(w, commandsOf(group.nouns...))
	}
	fmt.Fprintf(w, "\n%s\n", globalHelp)
	// On a terminal, the beginning has scrolled away by now.
	fmt.Fprintln(w, "Run `dcctl` for the common commands, or `dcctl help NOUN [VERB]` for details.")
}

func writeCommon(w io.Writer) {
	fmt.Fprintln(w, "Common commands for a Missing OS cluster:")
	for _, c := range commonCommands {
		fmt.Fprintf(w, "  %-14s  %s\n", c.name, c.summary)
	}
}

// writeList writes two columns. The converter of the manual finds the second by the two spaces before it.
func writeList(w io.Writer, commands []*Command) {
	width := 0
	for _, c := range commands {
		width = max(width, len(c.Name()))
	}
	for _, c := range commands {
		name := fmt.Sprintf("  %-*s  ", width, c.Name())
		fmt.Fprintln(w, wrapAt(listWidth, name+c.Short, strings.Repeat(" ", len(name))))
	}
}

// commandsOf returns the commands of some nouns, in the order of the nouns.
func commandsOf(nouns ...string) []*Command {
	var found []*Command
	all := Commands()
	for _, noun := range nouns {
		for _, c := range all {
			if c.Noun == noun {
				found = append(found, c)
			}
		}
	}
	return found
}
