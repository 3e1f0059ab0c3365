package metrics

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/prometheus/model/labels"

	"missingos/srv/metrics/history"
)

const (
	nodeLabel = "node"
	jobLabel  = history.JobLabel
	taskLabel = "task"

	instanceLabel = "instance"
)

// A family is one of this package's metrics.
type family struct {
	name        string
	desc        *prometheus.Desc
	clusterWide bool
}

// ofNode defines a family that gets the reporting node's name as its first label. A name in _total is a counter.
func ofNode(name, help string, labels ...string) *family {
	return &family{name: name, desc: prometheus.NewDesc(name, help, append([]string{nodeLabel}, labels...), nil)}
}

// ofCluster defines a family that the leader of some group reports, without saying which node that is.
func ofCluster(name, help string, labels ...string) *family {
	return &family{name: name, desc: prometheus.NewDesc(name, help, labels, nil), clusterWide: true}
}

var (
	nodeCPU          = ofNode("dc_node_cpu_seconds_total", "Time that the machine's processors were busy.")
	nodeCPUs         = ofNode("dc_node_cpus", "Processors of the machine.")
	nodeLoad         = ofNode("dc_node_load1", "Load average of the last minute.")
	nodeMemory       = ofNode("dc_node_memory_bytes", "Memory of the machine.")
	nodeMemoryUsed   = ofNode("dc_node_memory_used_bytes", "Memory that is not available to new programs.")
	nodeDisk         = ofNode("dc_node_disk_bytes", "Size of the filesystem of the node's directory.")
	nodeDiskFree     = ofNode("dc_node_disk_free_bytes", "Free space of that filesystem.")
	nodeDiskReserve  = ofNode("dc_node_disk_reserve_bytes", "Free space below which the node is full.")
	nodeDiskRead     = ofNode("dc_node_disk_read_bytes_total", "Bytes read from the device of the node's directory.")
	nodeDiskWritten  = ofNode("dc_node_disk_written_bytes_total", "Bytes written to that device.")
	nodeReceived     = ofNode("dc_node_network_receive_bytes_total", "Bytes received by the network devices.")
	nodeTransmitted  = ofNode("dc_node_network_transmit_bytes_total", "Bytes sent by the network devices.")
	nodeClockOffset  = ofNode("dc_node_clock_offset_seconds", "How far the machine's clock is ahead of the cluster's.")
	nodeBlocks       = ofNode("dc_node_blocks", "Blocks of /dc/data that the node stores.")
	nodeBlockBytes   = ofNode("dc_node_block_bytes", "Size of those blocks.")
	historySeries    = ofNode("dc_metrics_series", "Series in the current block of the node's history.")
	historyBytes     = ofNode("dc_metrics_disk_bytes", "Size of the node's history on its disk.")
	historyDropped   = ofNode("dc_metrics_dropped_series", "Series that the last sample left out because of a limit.")
	alertsBySeverity = ofNode("dc_alerts", "How many things this node finds wrong.", "severity")
	alertFiring      = ofNode("dc_alert", "1 for each problem that this node finds.", "severity", "alert", "subject")

	jobCPU     = ofNode("dc_job_cpu_seconds_total", "Processor time of the job's tasks on this node.", jobLabel)
	jobMemory  = ofNode("dc_job_memory_bytes", "Memory of the job's tasks on this node.", jobLabel)
	jobRunning = ofNode("dc_job_running_tasks", "Tasks of the job that run on this node.", jobLabel)
	jobStarts  = ofNode("dc_job_task_starts_total", "Tasks of the job that this daemon started or took over.", jobLabel)
	jobDropped = ofNode("dc_job_dropped_series", "Series of the job that the last sample left out.", jobLabel)
	taskCPU    = ofNode("dc_task_cpu_seconds_total", "Processor time of the task's attempt.", jobLabel, taskLabel)
	taskMemory = ofNode("dc_task_memory_bytes", "Memory of the task.", jobLabel, taskLabel)
	taskProcs  = ofNode("dc_task_processes", "Processes of the task.", jobLabel, taskLabel)

	nodeUp        = ofCluster("dc_node_up", "1 if the leader of the meta group hears from the node.", nodeLabel)
	groupReplicas = ofCluster("dc_group_replicas", "Replicas that are placed on nodes.", "group")
	groupVotersUp = ofCluster("dc_group_voters_up", "Voting replicas on nodes that are up.", "group")
	groupEntries  = ofCluster("dc_group_entries_total", "Committed entries of the group's log.", "group")
	groupTerms    = ofCluster("dc_group_elections_total", "Raft terms of the group.", "group")
	tableRows     = ofCluster("dc_table_rows", "Rows of the table in the group.", "table", "group")
	tableBytes    = ofCluster("dc_table_bytes", "Size of their keys and values.", "table", "group")
	topicMessages = ofCluster("dc_topic_messages", "Messages that the topic keeps in the group.", "topic", "group")
	topicBytes    = ofCluster("dc_topic_bytes", "Size of those messages on disk.", "topic", "group")
	topicAppended = ofCluster("dc_topic_published_total", "Messages ever published there.", "topic", "group")
	topicLag      = ofCluster("dc_topic_lag", "Messages that the consumer group has not acknowledged.",
		"topic", "group", "consumer_group")
	topicDead = ofCluster("dc_topic_dead_total", "Messages on which the consumer group has given up.",
		"topic", "group", "consumer_group")
	topicRedelivered = ofCluster("dc_topic_redelivered_total",
		"Deliveries to the consumer group after a message's first.", "topic", "group", "consumer_group")
	blocksCounted = ofCluster("dc_blocks", "Blocks of /dc/data by their good copies, when they were last counted.",
		"group", "copies")
	blocksLost   = ofCluster("dc_blocks_unavailable", "Blocks without a copy on a node that is up.", "group")
	blocksQueued = ofCluster("dc_blocks_queued", "Blocks that wait to be copied or moved.", "group")
	codeBlocks   = ofCluster("dc_code_blocks", "Blocks with an erasure code, by the further losses that they survive.",
		"group", "code", "spare")
	codeBytes  = ofCluster("dc_code_bytes", "Size of blocks that have or ask for a code.", "group", "code", "state")
	codeSaved  = ofCluster("dc_code_saved_bytes", "How much less the pieces take than copies would.", "group", "code")
	jobDesired = ofCluster("dc_job_desired_tasks", "Tasks that the job asks for.", jobLabel)
	jobPending = ofCluster("dc_job_pending_tasks", "Tasks of the job that wait for a node.", jobLabel)
	jobReady   = ofCluster("dc_job_ready_tasks", "Tasks of the job that are ready.", jobLabel)
	jobFailed  = ofCluster("dc_job_failed_tasks", "Tasks of the job that have failed for good.", jobLabel)

	clusterWide = []*family{
		nodeUp, groupReplicas, groupVotersUp, groupEntries, groupTerms, tableRows, tableBytes,
		topicMessages, topicBytes, topicAppended, topicLag, topicDead, topicRedelivered,
		blocksCounted, blocksLost, blocksQueued,
		codeBlocks, codeBytes, codeSaved, jobDesired, jobPending, jobReady, jobFailed,
	}
)

func isClusterWide(name string) bool {
	return slices.ContainsFunc(clusterWide, func(f *family) bool { return f.name == name })
}

func (f *family) valueType() prometheus.ValueType {
	if strings.HasSuffix(f.name, "_total") {
		return prometheus.CounterValue
	}
	return prometheus.GaugeValue
}

func labelOf(m *dto.Metric, name string) string {
	for _, l := range m.Label {
		if l.GetName() == name {
			return l.GetValue()
		}
	}
	return ""
}

// setDefaultLabel adds a label that m lacks. It replaces the list, which a collector may share among gatherings.
func setDefaultLabel(m *dto.Metric, name, value string) {
	if labelOf(m, name) == "" {
		m.Label = append(slices.Clip(m.Label), &dto.LabelPair{Name: &name, Value: &value})
	}
}

// flatten returns the series of families, with one for each bucket or quantile.
func flatten(families []*dto.MetricFamily) (samples []history.Sample) {
	b := labels.NewScratchBuilder(0)
	for _, f := range families {
		vector, _ := expfmt.ExtractSamples(&expfmt.DecodeOptions{}, f) // it skips a family of an unknown type
		for _, s := range vector {
			b.Reset()
			for name, value := range s.Metric {
				if value != "" {
					b.Add(string(name), string(value))
				}
			}
			b.Sort()
			samples = append(samples, history.Sample{Labels: b.Labels(), Value: float64(s.Value)})
		}
	}
	return samples
}
