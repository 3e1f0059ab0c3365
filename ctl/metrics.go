package ctl

import (
	"context"
	"flag"
	"path/filepath"
	"strings"
)

type metricsOptions struct{ since, until, step string }

func metricsCommands() []*Command {
	return []*Command{
		{
			Noun:  "alerts",
			Short: "show what is wrong now, and what to do about it",
			Long: "Prints a line for each alert, and nothing when all is well. It needs neither a quorum nor a " +
				"mount. `dcctl status`, `dcctl doctor` and the web page show the same alerts.\n" +
				"With plain tools: cat /dc/metrics/alerts",
			Example: "dcctl alerts\ndcctl alerts --json | jq -r .action",
			Exits:   ", 3 something is wrong",
			Run:     runAlerts,
		},
		{
			Noun: "metrics", Args: "EXPRESSION",
			Short: "evaluate a PromQL expression over the metrics of all nodes",
			Long: "Prints a line for each sample: the series, the value and the time. The files in /dc/metrics show " +
				"which series there are.\n" +
				"With plain tools: exec 3<>/dc/metrics/query; echo 'since=1h EXPRESSION' >&3; cat <&3",
			Example: "dcctl metrics dc_topic_lag\n" +
				"dcctl metrics --since 1h --step 5m 'sum by (job) (rate(dc_job_cpu_seconds_total[5m]))'",
			Flags: func(fs *flag.FlagSet) any {
				o := &metricsOptions{}
				fs.StringVar(&o.since, "since", "", "evaluate from so long ago, or from this time; default: only once")
				fs.StringVar(&o.until, "until", "", "evaluate up to so long ago, or up to this time; default: now")
				fs.StringVar(&o.step, "step", "", "the time between two samples, with --since")
				return o
			},
			Run: runMetrics,
		},
		usageCommand(),
	}
}

func runMetrics(_ context.Context, env *Env, opts any, args []string) error {
	if len(args) == 0 {
		return usagef("metrics needs a PromQL expression, such as dc_node_up")
	}
	mount, err := env.mount()
	if err != nil {
		return err
	}
	o := opts.(*metricsOptions)
	var words []string
	for _, option := range [][2]string{{"since", o.since}, {"until", o.until}, {"step", o.step}} {
		if option[1] != "" {
			words = append(words, option[0]+"="+option[1])
		}
	}
	if env.JSON {
		words = append(words, "format=json")
	}
	request := strings.NewReader(strings.Join(append(words, args...), " "))
	return call(env, filepath.Join(mount, "metrics/query"), request)
}
