package slurm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"missingos/srv/dc/ranges"
)

// defaultAccount is shown for a job that names none.
const defaultAccount = "default"

// maxHosts is how many names a list of nodes may stand for.
const maxHosts = 65536

func (j *job) partition() string { return cmp.Or(j.Partition, defaultPartition) }

func (j *job) account() string { return cmp.Or(j.Account, defaultAccount) }

// among tells whether v passes a filter. An empty one lets everything pass.
func among[T comparable](filter []T, v T) bool { return len(filter) == 0 || slices.Contains(filter, v) }

// anyAmong tells whether one of values passes a filter.
func anyAmong(filter, values []string) bool {
	return len(filter) == 0 || slices.ContainsFunc(values, func(v string) bool { return among(filter, v) })
}

// stateCodes has the short form of each state of Slurm. Programs may ask for those that no job has here.
var stateCodes = map[state]string{
	pending: "PD", running: "R", suspended: "S", completing: "CG", completed: "CD", failed: "F", cancelled: "CA",
	timeout: "TO", outOfMemory: "OOM", nodeFail: "NF",
	"BOOT_FAIL": "BF", "CONFIGURING": "CF", "DEADLINE": "DL", "PREEMPTED": "PR", "REQUEUED": "RQ", "REQUEUE_FED": "RF",
	"REQUEUE_HOLD": "RH", "RESIZING": "RS", "RESV_DEL_HOLD": "RD", "REVOKED": "RV", "SIGNALING": "SI",
	"SPECIAL_EXIT": "SE", "STAGE_OUT": "SO", "STOPPED": "ST",
}

// setStates adds the states of a list, in their long or short form and in any case, or all.
func setStates(p *[]state) func(string) error {
	return func(list string) error {
		for word := range strings.SplitSeq(list, ",") {
			before := len(*p)
			for _, s := range slices.Sorted(maps.Keys(stateCodes)) {
				if slices.Contains([]string{string(s), stateCodes[s], "ALL"}, strings.ToUpper(word)) {
					*p = append(*p, s)
				}
			}
			if len(*p) == before {
				return slurmErrorf("Invalid job state specified: %.60s", word)
			}
		}
		return nil
	}
}

// setNodeNames reads a list such as n[1-4],db.
func setNodeNames(p *[]string) func(string) error {
	return func(list string) (err error) {
		*p, err = ranges.Expand(list, maxHosts)
		return err
	}
}

// clustersOption accepts only this cluster.
func clustersOption() option {
	return option{"clusters", 'M', "NAMES", "", func(list string) error {
		for name := range strings.SplitSeq(list, ",") {
			if name != clusterName && name != "all" && name != "-1" {
				return fmt.Errorf("there is no cluster %.60q; this one is called %s", name, clusterName)
			}
		}
		return nil
	}}
}

// jsonOption refuses --json, whose schema in Slurm has hundreds of fields.
func jsonOption(file string) option {
	return option{long: "json", set: unsupported("/dc/jobs/.dc/" + file + " gives JSON")}
}

// A filter is the options by which squeue and sacct select jobs.
type filter struct {
	query
	partitions, accounts, nodes []string
	states                      []state
}

// passes applies what the query and the states do not.
func (f *filter) passes(el *element) bool {
	return among(f.accounts, el.job.account()) && anyAmong(f.nodes, el.nodes) &&
		(len(f.partitions) == 0 || anyAmong(f.partitions, strings.Split(el.job.partition(), ",")))
}
