package slurm

// srun talks to one helper on each node of a step, in gobs. It sends a launch, and then both send messages. The helper
// ends after the last of its ranks, and kills them when its input ends.

// A launch tells a helper what to start.
type launch struct {
	Command []string
	Env     []string // the last entry for a name holds
	Inherit bool     // Env is added to the task's environment, and does not replace it
	Dir     string
	Mount   string // where srun has /dc; Dir and the names of files may lead through it
	Umask   int
	Limits  map[string]string // soft ones, by the variables of jobspec.Rlimit
	Ranks   []rankLaunch

	Label                   int // the width of the ranks' numbers before their lines; 0 for none
	Unbuffered, Append, PMI bool

	DividesGPUs bool // each rank sees only its GPUs, and not all of the job's
	StepGPUs    int  // then, how many the step has on this node
}

type rankLaunch struct {
	Number int
	Env    []string
	GPUs   []int     // positions among the job's on this node
	Files  [3]string // for its standard streams; "" connects one to srun
}

type messageKind int

const (
	// inputMessage is Data for all ranks that are connected to srun's input. Without Data it is the end of the input.
	inputMessage  messageKind = iota + 1
	takenMessage              // all ranks have taken one more inputMessage
	outputMessage             // Data of the stream Number
	pmiMessage                // a request of a Rank, or the reply to it
	signalMessage             // the signal Number, for all ranks
	exitMessage               // a Rank has ended with the wait status Number, and all its output has been sent
)

type message struct {
	Kind         messageKind
	Rank, Number int
	Data         []byte
}

// inputWindow is how many chunks of the input one rank may be ahead of another that does not read.
const inputWindow = 256
