package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"

	"github.com/kvcluster/kvcluster/cluster/node/resources"
	"github.com/kvcluster/kvcluster/router/api"
)

// socketPortStep separates the ports of two sockets. It exceeds the three consecutive ports of a member.
const socketPortStep = 10

// Place binds the whole process to the configured NUMA node until ctx ends, and then chooses the number of loops.
func (c *Config) Place(ctx context.Context, log *slog.Logger) error {
	cpus, err := parseCPUs(c.Index.CPUs)
	if err != nil {
		return err
	}
	if c.Index.NUMANode >= 0 {
		err = resources.BindToNUMANode(ctx, c.Index.NUMANode, cpus, log)
	} else if advice := c.placement().Advice(); advice != "" {
		log.Info(advice)
	}
	if c.Ingest.Loops == 0 {
		c.Ingest.Loops = defaultLoops(runtime.GOMAXPROCS(0))
	}
	return err
}

// defaultLoops gives the loops five of every eight CPUs. They do about five times the work of the lanes, which
// get one. The rest is for queries and the garbage collector. Like the lanes, they stop growing at 64 CPUs.
func defaultLoops(cpus int) int { return max(1, min(cpus, 64)*5/8) }

func (c *Config) placement() api.Placement {
	b := resources.CurrentBinding()
	return api.Placement{Loops: max(1, c.Ingest.Loops), NUMANode: b.Node, UsableNUMANodes: resources.UsableNUMANodes(), PlacementFault: b.Fault}
}

// SocketName returns a name or a file for this node's socket. An empty one stays empty.
func (c *Config) SocketName(name string) string {
	if name == "" {
		return ""
	}
	return fmt.Sprint(name, "-", c.Index.NUMANode)
}

// PerSocket derives from the NUMA node every setting that two nodes on one host cannot share.
func (c *Config) PerSocket() error {
	if c.Index.NUMANode < 0 {
		return errors.New("it needs --numa-node")
	}
	offset := min(c.Index.NUMANode, math.MaxUint16) * socketPortStep
	c.Name = c.SocketName(c.Name)
	if info, err := os.Lstat(c.Router.AccessLog); err != nil || info.Mode().IsRegular() { // not /dev/stdout
		c.Router.AccessLog = c.SocketName(c.Router.AccessLog)
	}
	addresses := []*string{&c.Router.Address, &c.Router.DebugAddress}
	if m := c.Cluster; m != nil {
		if len(m.Seeds) == 0 {
			return errors.New("it needs --seeds, or each socket's node would bootstrap its own cluster")
		}
		if _, err := os.Stat(filepath.Join(m.Data, addressesFile)); err == nil {
			return fmt.Errorf("%s belongs to a node for the whole host; run kvcluster leave for that node, and empty the directory", m.Data)
		}
		m.Data, m.portOffset = filepath.Join(m.Data, c.SocketName("socket")), offset
		addresses = append(addresses, &m.Gossip, &m.Raft, &m.Link)
	}
	for _, address := range addresses {
		if host, port, err := net.SplitHostPort(*address); err == nil { // Validate reports the others
			*address = net.JoinHostPort(host, raisePort(port, offset))
		}
	}
	port, err := strconv.ParseUint(raisePort(fmt.Sprint(c.DynamoRecoveryPort), offset), 10, 16)
	if err != nil {
		return fmt.Errorf("--dynamo-recovery-port %d plus %d exceeds 65535; choose a lower one", c.DynamoRecoveryPort, offset)
	}
	c.DynamoRecoveryPort = uint16(port)
	return nil
}

// raisePort adds an offset to a port, unless that asks for any free one.
func raisePort(port string, offset int) string {
	if n, _ := strconv.Atoi(port); n > 0 {
		return strconv.Itoa(n + offset)
	}
	return port
}
