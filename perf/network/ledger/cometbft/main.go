// One CometBFT validator with an empty application and a load generator in its own process, so that RPC costs it nothing.
//
// Usage: cometbft DIRECTORY INDEX RATE SECONDS ADDRESS...
// The input and the output are those of ../load.rs.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	abci "github.com/cometbft/cometbft/abci/types"
	"github.com/cometbft/cometbft/config"
	"github.com/cometbft/cometbft/crypto/ed25519"
	"github.com/cometbft/cometbft/libs/log"
	"github.com/cometbft/cometbft/node"
	"github.com/cometbft/cometbft/p2p"
	"github.com/cometbft/cometbft/privval"
	"github.com/cometbft/cometbft/proxy"
	"github.com/cometbft/cometbft/types"
)

const (
	recordBytes    = 256
	sampleInterval = 10
	timeDigits     = 16
)

type application struct {
	abci.BaseApplication
	records int
}

// FinalizeBlock runs after the block is stored, which is when the ledger's readers see a record too.
func (app *application) FinalizeBlock(ctx context.Context, request *abci.FinalizeBlockRequest) (*abci.FinalizeBlockResponse, error) {
	now, lines := time.Now().UnixMicro(), strings.Builder{}
	for _, tx := range request.Txs {
		if app.records++; app.records%sampleInterval == 0 {
			fmt.Fprintf(&lines, "%s %d\n", tx[:timeDigits], now)
		}
	}
	fmt.Print(lines.String())
	return app.BaseApplication.FinalizeBlock(ctx, request)
}

func main() {
	index, rate, seconds := must(strconv.Atoi(os.Args[2])), must(strconv.Atoi(os.Args[3])), must(strconv.Atoi(os.Args[4]))
	addresses := os.Args[5:]
	validator := start(os.Args[1], index, addresses)
	for validator.Switch().Peers().Size() < len(addresses)-1 || validator.ConsensusReactor().WaitSync() {
		time.Sleep(50 * time.Millisecond)
	}
	fmt.Println("ready")
	var begin int64
	must(fmt.Scan(&begin))
	for count := range rate * seconds {
		due := begin + int64(count)*1_000_000/int64(rate)
		time.Sleep(time.Until(time.UnixMicro(due)))
		tx := fmt.Appendf(nil, "%d %*d", due, recordBytes-timeDigits-1, index)
		for _, err := validator.Mempool().CheckTx(tx, ""); err != nil; _, err = validator.Mempool().CheckTx(tx, "") {
			time.Sleep(time.Millisecond)
		}
	}
	select {}
}

func start(directory string, index int, addresses []string) *node.Node {
	key := func(index int) ed25519.PrivKey { return ed25519.GenPrivKeyFromSecret([]byte{byte(index)}) }
	genesis := &types.GenesisDoc{ChainID: "benchmark", GenesisTime: time.Unix(1, 0)}
	var peers []string
	for other, address := range addresses {
		genesis.Validators = append(genesis.Validators, types.GenesisValidator{PubKey: key(other).PubKey(), Power: 100})
		if other < index {
			peers = append(peers, fmt.Sprintf("%s@%s", p2p.PubKeyToID(key(other).PubKey()), address))
		}
	}
	settings := tuned(directory)
	settings.P2P.ListenAddress, settings.P2P.PersistentPeers = "tcp://"+addresses[index], strings.Join(peers, ",")
	signer := privval.NewFilePV(key(index), settings.PrivValidatorKeyFile(), settings.PrivValidatorStateFile())
	provider := func() (node.ChecksummedGenesisDoc, error) {
		return node.ChecksummedGenesisDoc{GenesisDoc: genesis, Sha256Checksum: make([]byte, 32)}, genesis.ValidateAndComplete()
	}
	validator := must(node.NewNode(context.Background(), settings, signer, &p2p.NodeKey{PrivKey: key(index)},
		proxy.NewConnSyncLocalClientCreator(&application{}), provider, config.DefaultDBProvider,
		node.DefaultMetricsProvider(settings.Instrumentation), log.NewNopLogger()))
	must(0, validator.Start())
	return validator
}

// tuned removes the pauses and the bandwidth limits that CometBFT has for public networks.
func tuned(directory string) *config.Config {
	config.EnsureRoot(directory)
	it := config.DefaultConfig().SetRoot(directory)
	it.RPC.ListenAddress, it.TxIndex.Indexer, it.Storage.DiscardABCIResponses = "", "null", true
	it.P2P.PexReactor, it.P2P.AllowDuplicateIP, it.P2P.AddrBookStrict = false, true, false
	it.P2P.SendRate, it.P2P.RecvRate, it.P2P.MaxPacketMsgPayloadSize = 1<<30, 1<<30, 1<<16
	it.P2P.FlushThrottleTimeout = 2 * time.Millisecond
	it.Consensus.TimeoutCommit, it.Consensus.PeerGossipSleepDuration = 0, 5*time.Millisecond
	it.Mempool.Size, it.Mempool.CacheSize, it.Mempool.Recheck = 100_000, 500_000, false
	// Without gossip, each validator proposes only its own transactions, which costs much less.
	it.Mempool.Broadcast = os.Getenv("COMETBFT_GOSSIP") != ""
	return it
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
