package node

import (
	"io/fs"
	"path"
	"strconv"
	"strings"
)

// networkCard is a network card's speed in bits per second, and its totals in bytes.
type networkCard struct{ Speed, Received, Sent uint64 }

// findCards returns a function that reads the cards in net, which is /sys/class/net. It omits cards that report
// no speed, and virtual interfaces, whose speed is nominal.
func findCards(net fs.FS) (read func() map[string]networkCard) {
	devices, _ := fs.Glob(net, "*/device") // fails only for an invalid pattern
	return func() map[string]networkCard {
		cards := map[string]networkCard{}
		for _, device := range devices {
			name := path.Dir(device)
			number := func(file string) uint64 {
				text, _ := fs.ReadFile(net, path.Join(name, file))                 // fails while the link is down
				n, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64) // an unknown speed is -1
				return n
			}
			if mbit := number("speed"); mbit > 0 {
				cards[name] = networkCard{mbit * 1e6, number("statistics/rx_bytes"), number("statistics/tx_bytes")}
			}
		}
		return cards
	}
}
