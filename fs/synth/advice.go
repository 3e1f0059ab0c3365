package synth

// This file has the next step for somebody who has tried what a directory cannot do. It is by tree, since the wish is
// the same at every depth of one: rm -r fails far below the directory that it was given.

type attempt struct{ tree, op string }

const (
	removeJob   = "to remove a job, write stop to its ctl, and use rmdir on its directory"
	removeTopic = "`echo drop > TOPIC/.dc/ctl` removes a topic with its messages, and rmdir removes a consumer group"
	useJob      = "to submit a job, write it to /dc/jobs/new; to change one, write to its spec or its ctl"
)

var nextSteps = map[attempt]string{
	{"jobs", "unlink"}:   removeJob,
	{"jobs", "rmdir"}:    removeJob,
	{"jobs", "create"}:   useJob,
	{"jobs", "mkdir"}:    useJob,
	{"jobs", "rename"}:   "submit the job's spec again with another name",
	{"topics", "unlink"}: removeTopic,
	{"topics", "rmdir"}:  removeTopic,
	{"topics", "create"}: "`mkdir /dc/topics/TOPIC` creates a topic, and `echo MESSAGE >> TOPIC/log` publishes",
	{"topics", "mkdir"}:  "`mkdir TOPIC/groups/GROUP` creates a consumer group",
	{"kv", "create"}:     "a row is a file in a table, which `mkdir /dc/kv/TABLE` creates",
	{"kv", "rename"}:     "a table keeps its name; `dcctl kv dump` and `dcctl kv load` copy it into a new one",
}

// advice returns the next step after op in d, as the end of an error's text, or "".
func advice(op string, d Dir) string {
	if step := nextSteps[attempt{room(d.Key()), op}]; step != "" {
		return "; " + step
	}
	return ""
}
