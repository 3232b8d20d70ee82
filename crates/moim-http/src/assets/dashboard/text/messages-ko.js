// The Korean translations of the texts that servers send. The first entry that matches is used.
//
// In a key, {} matches any text and {#} matches a number. A translation numbers these gaps from {0}.

/** Whole sentences. The tests of the rules of `moim doctor` fail if a sentence of a finding is missing here. */
export const SENTENCES = {
  // Passwords and certificates
  "The user 'default' has all rights on this server, because node.recover_access is set.":
    "node.recover_access가 설정되어 있어 이 서버에서는 default 사용자가 모든 권한을 가집니다.",
  "Make sure that the cluster has an administrator.": "클러스터에 관리자가 있는지 확인하세요.",
  "Then restart the server without the setting.": "그런 다음 이 설정을 빼고 서버를 재시작하세요.",
  "A password or secret has fewer than {} bytes, so it can be guessed: {}.":
    "비밀번호나 시크릿이 {0}바이트보다 짧아 추측될 수 있습니다: {1}.",
  "Replace it with 32 random characters ({}).": "무작위 문자 32개로 바꾸세요({0}).",
  "The password is also the secret between the servers, so a client that knows it can join as a server.":
    "비밀번호가 서버 간 시크릿으로도 쓰여, 이를 아는 클라이언트가 서버로 합류할 수 있습니다.",
  "Give all servers a random node.peer_secret_file ({}).":
    "모든 서버에 무작위로 만든 node.peer_secret_file을 설정하세요({0}).",
  "No user can log in and run ACL SETUSER, so nobody can manage users.":
    "로그인해서 ACL SETUSER를 실행할 수 있는 사용자가 없어 사용자를 관리할 수 없습니다.",
  "Create an administrator ({}).": "관리자를 만드세요({0}).",
  "Node {} rejects the password that another node accepts.": "다른 노드가 받아들이는 비밀번호를 {0} 노드가 거부합니다.",
  "Give this server the same node.password_file as the others, and restart it.":
    "이 서버에 다른 서버와 같은 node.password_file을 설정하고 재시작하세요.",
  "Replace the server's TLS files, for example with {}.": "{0} 등으로 서버의 TLS 파일을 교체하세요.",
  "The server reloads them without a restart ({}).": "서버는 재시작 없이 파일을 다시 읽습니다({0}).",
  "Check the TLS settings on both sides.": "양쪽의 TLS 설정을 확인하세요.",
  "If the server's certificate is at fault: Replace the server's TLS files, for example with {}.":
    "서버의 인증서가 원인이라면 {0} 등으로 TLS 파일을 교체하세요.",
  "TLS with the server failed: {}.": "서버와의 TLS 연결에 실패했습니다: {0}.",
  "The server keeps its previous TLS files, and could not start again: {}.":
    "서버가 이전 TLS 파일을 계속 쓰고 있으며, 이대로는 다시 시작할 수 없습니다: {0}.",
  "Correct the files.": "파일을 고치세요.",
  "The server reads them every two seconds.": "서버는 2초마다 파일을 읽습니다.",
  "A new peer connection to {} would fail, because this server's certificate {}.":
    "이 서버의 인증서 때문에 {0}에 새로 연결하면 실패합니다: {1}.",
  "Before any server restarts, add the authorities of all servers' certificates to the CA file of every server ({}).":
    "서버를 재시작하기 전에 모든 서버 인증서의 인증 기관을 각 서버의 CA 파일에 추가하세요({0}).",
  "The server's certificate, or its authority, {}.": "서버나 인증 기관의 인증서가 {0}.",
  "New TLS connections of clients and nodes fail.": "클라이언트와 노드의 새 TLS 연결이 실패합니다.",

  // The majority, ring changes and versions
  "Only {} of {} members run, which is no majority.": "노드 {1}개 중 {0}개만 동작해 과반수가 되지 않습니다.",
  "The cluster cannot add or remove servers or change namespaces.":
    "서버를 추가하거나 제거할 수 없고, 네임스페이스도 바꿀 수 없습니다.",
  "Bring back the servers that are down.": "내려간 서버를 다시 시작하세요.",
  "Only if they are gone for good, run {}, which can lose acknowledged writes ({}).":
    "되살릴 수 없을 때만 {0} 명령을 실행하세요. 응답받은 쓰기를 잃을 수 있습니다({1}).",
  "A ring change has {} of {} copies left to move.": "링 변경으로 옮길 복제본 {1}개 중 {0}개가 남았습니다.",
  "A ring change was requested ({}) and has not begun.": "요청한 링 변경({0})이 아직 시작되지 않았습니다.",
  "Wait.": "기다리세요.",
  "`moim status` shows {} progress.": "진행 상황은 `moim status`로 볼 수 있습니다.",
  "It is stuck: {}.": "변경이 멈췄습니다: {0}.",
  "It waits: {}.": "변경이 대기 중입니다: {0}.",
  "Start the missing members, or if they are lost for good, run {}.":
    "빠진 노드를 시작하세요. 되살릴 수 없다면 {0} 명령을 실행하세요.",
  "Free space, or restart it with a lower --weight, or insist with {}.":
    "공간을 확보하거나 --weight를 낮춰 재시작하세요. 강행하려면 {0} 옵션을 쓰세요.",
  "Remove the cause, or cancel the change with {} ({}).": "원인을 없애거나 {0} 명령으로 변경을 취소하세요({1}).",
  "The servers run different versions: {}.": "서버의 버전이 서로 다릅니다: {0}.",
  "Upgrade the remaining servers one at a time, and wait for /readyz after each.":
    "남은 서버를 하나씩 업그레이드하고, 그때마다 /readyz를 기다리세요.",
  "The upgrade is not finished: the cluster is at feature level {}, and this version supports level {}.":
    "업그레이드가 끝나지 않았습니다. 클러스터의 기능 수준은 {0}이고, 이 버전은 {1}까지 지원합니다.",
  "When you no longer need to go back to the older version, run {}.":
    "이전 버전으로 되돌릴 필요가 없어지면 {0} 명령을 실행하세요.",
  "Run {} to see which nodes hold it up, and then {}.":
    "{0} 명령으로 어느 노드 때문인지 확인한 뒤 {1} 명령을 실행하세요.",

  // Copies, zones and transfers
  "{} of {} partitions of {} have only owners that are refilling or down.":
    "{2}의 파티션 {1}개 중 {0}개는 담당 노드가 모두 데이터를 다시 채우는 중이거나 내려가 있습니다.",
  "Their keys cannot be read yet.": "해당 키는 아직 읽을 수 없습니다.",
  "Start any server that is down, and let the refills end.":
    "내려간 서버를 시작하고 다시 채우기가 끝나기를 기다리세요.",
  "A refilling server keeps the data that it has, also if another server is removed ({}).":
    "다시 채우는 중인 서버는 다른 서버가 제거되어도 가진 데이터를 유지합니다({0}).",
  "{} of {} partitions of {} have no live copy.": "{2}의 파티션 {1}개 중 {0}개에 살아 있는 복제본이 없습니다.",
  "Their keys cannot be read.": "해당 키는 읽을 수 없습니다.",
  "Bring back the servers that are down, with their disks.": "내려간 서버를 기존 디스크와 함께 다시 시작하세요.",
  "They hold the only copies, so removing them from the cluster gives these keys up.":
    "복제본이 그 서버에만 있으므로 클러스터에서 제거하면 이 키를 잃습니다.",
  "Bring back the servers that are down, or remove those that are gone for good.":
    "내려간 서버를 다시 시작하고, 되살릴 수 없는 서버는 제거하세요.",
  "A server has just started, or is refilling.": "서버가 방금 시작했거나 데이터를 다시 채우는 중입니다.",
  "Run {} again in a minute.": "1분 뒤에 {0} 명령을 다시 실행하세요.",
  "Do not stop another server until all copies are back.": "복제본이 모두 돌아올 때까지 다른 서버를 멈추지 마세요.",
  "{} of {} partitions of {} have only one live copy left.":
    "{2}의 파티션 {1}개 중 {0}개는 살아 있는 복제본이 하나뿐입니다.",
  "{} of {} partitions of {} lack a copy.": "{2}의 파티션 {1}개 중 {0}개는 살아 있는 복제본이 설정보다 적습니다.",
  "The keys of {} should have {} copies, but there are machines for only {}.":
    "{0}의 키는 복제본이 {1}개여야 하지만 장비가 부족해 {2}개만 둘 수 있습니다.",
  "Node {} is in data centre '{}', where these keys have no copies.":
    "노드 {0}이(가) 있는 데이터 센터 '{1}'에는 이 키들의 복제본이 없습니다.",
  "If its node.dc is wrong, remove it and add it again with an empty directory.":
    "node.dc가 잘못되었다면 노드를 제거한 뒤 빈 디렉터리로 다시 추가하세요.",
  "Otherwise add servers, or change n.": "그렇지 않다면 서버를 추가하거나 n을 바꾸세요.",
  "Add servers on other machines ({}), or lower n ({}).": "다른 장비에 서버를 추가하거나({0}) n을 낮추세요({1}).",
  "{} of {} lost all copies with the removal of {}; their older keys are missing unless a removed node has handed them over.":
    "{2} 노드를 제거하면서 {1}의 {0}가 복제본을 모두 잃었습니다. 제거된 노드가 넘겨주지 않았다면 그 전의 키는 없습니다.",
  "If a removed server still has its disk and has not returned yet, start it within {}.":
    "제거된 서버에 디스크가 남아 있고 아직 돌아오지 않았다면 {0} 안에 시작하세요.",
  "It hands the keys over.": "그 서버가 키를 넘겨줍니다.",
  "Namespace {} is being restored, so its clients get -LOADING.":
    "{0} 네임스페이스를 복원하는 중이어서 클라이언트가 -LOADING 오류를 받습니다.",
  "If the restore is not running, continue it with {}, or give it up with {}.":
    "복원이 실행 중이 아니라면 {0} 명령으로 이어 가거나 {1} 요청으로 포기하세요.",
  "{} are all in one zone, so its failure would take all their copies.":
    "{0}가 모두 한 존에 있어, 그 존에 장애가 나면 모든 복제본을 쓸 수 없게 됩니다.",
  "{} are in only two zones ({}), so the failure of one zone can take the majority of a key's {} copies.":
    "{0}가 두 존({1})에만 있어, 존 하나의 장애로 복제본 {2}개 중 과반수를 쓰지 못할 수 있습니다.",
  "These hosts run several servers that can hold copies of the same key: {}.":
    "다음 호스트에서는 같은 키의 복제본을 가질 수 있는 서버가 여럿 실행됩니다: {0}.",
  "The failure of one host can take several copies.": "호스트 하나의 장애로 복제본 여러 개를 잃을 수 있습니다.",
  "Add servers on other hosts, until there are {} hosts.":
    "호스트가 {0}대가 될 때까지 다른 호스트에 서버를 추가하세요.",
  "Give the servers of each host a zone of their own.": "호스트마다 그 서버들에 별도의 존을 지정하세요.",
  "For one server at a time, run `moim node leave`, empty its data directory, and start it with node.join and the new node.zone.":
    "서버를 한 대씩 `moim node leave`로 내보내고, 데이터 디렉터리를 비운 뒤, node.join과 새 node.zone으로 시작하세요.",
  "Place the servers in three or more zones, and name each server's zone with node.zone.":
    "서버를 세 개 이상의 존에 배치하고 node.zone으로 각 서버의 존을 지정하세요.",
  "The {} has made no progress for {}, with {} left.": "{0} 작업이 {1} 동안 진행되지 않았고, {2}가 남았습니다.",
  "The server cannot read these partitions, so their deleted keys stay on disk.":
    "서버가 이 파티션을 읽지 못해 삭제된 키가 디스크에 남습니다.",
  "Look for disk errors in its log.": "로그에서 디스크 오류를 찾아보세요.",
  "Make sure that the other owners are up, and that the receiver has disk space and a correct clock.":
    "다른 담당 노드가 동작하는지, 받는 노드의 디스크 공간과 시계에 문제가 없는지 확인하세요.",
  "The transfer then resumes by itself.": "그러면 전송이 자동으로 재개됩니다.",
  "Data centre {} is up to {} behind data centre {}, so its reads may miss writes.":
    "{0} 데이터 센터가 {2} 데이터 센터보다 최대 {1} 뒤처져 있어 최근에 쓴 값을 읽지 못할 수 있습니다.",
  "Data centre {} does not know how far it is behind data centre {}.":
    "{0} 데이터 센터가 {1} 데이터 센터보다 얼마나 뒤처졌는지 알 수 없습니다.",
  "Check the servers of both data centres, and the bandwidth between them.":
    "두 데이터 센터의 서버와 그 사이의 대역폭을 확인하세요.",
  "Deleted keys have not been reclaimed for {}, because node {} is away.":
    "{1} 노드가 내려가 있어 삭제된 키를 {0} 동안 정리하지 못했습니다.",
  "At its present growth, the disk will reject new values in {}.":
    "지금 속도로 사용량이 늘면 {0} 뒤에 디스크가 새 값을 거부합니다.",
  "Some deleted and expired keys keep their space while node {} is away.":
    "{0} 노드가 내려가 있는 동안에는 삭제되거나 만료된 키 일부가 공간을 계속 차지합니다.",
  "Until then, enlarge the disk or write less ({}).": "그때까지는 디스크를 늘리거나 쓰기를 줄이세요({0}).",
  "Bring that node back, or remove it if it is gone for good.": "그 노드를 다시 시작하고, 되살릴 수 없다면 제거하세요.",

  // Old disks
  "The server has served with an old copy of its disk before a peer could tell it so.":
    "다른 서버가 알려 주기 전까지, 이 서버가 디스크의 예전 사본으로 요청을 처리했습니다.",
  "Acknowledged writes may be lost.": "응답받은 쓰기가 유실되었을 수 있습니다.",
  "The servers have merged disks from different moments.": "서버들이 서로 다른 시점의 디스크를 병합했습니다.",
  "Writes that no copy had are lost.": "어느 사본에도 없던 쓰기는 유실되었습니다.",
  "Check the latest writes of your applications, and then restart the server.":
    "애플리케이션의 최근 쓰기를 확인한 뒤 서버를 재시작하세요.",
  "The server has started on an old copy of its disk, and has noticed that in time.":
    "이 서버는 디스크의 예전 사본으로 시작했으며, 그 사실을 제때 알아챘습니다.",
  "Keep all other servers running until it is refilled.":
    "이 서버가 다시 채워질 때까지 다른 서버를 모두 실행해 두세요.",

  // Consistent namespaces
  "The server has found that the owners of {} of consistent namespaces had different histories.":
    "일관성 네임스페이스의 {0}에서 담당 노드들의 이력이 서로 달랐습니다.",
  "Acknowledged writes were lost.": "응답받은 쓰기가 유실되었습니다.",
  "Check the writes that are saved in the directory `diverged` of its data directory, and then restart the server.":
    "데이터 디렉터리의 `diverged`에 저장된 쓰기를 확인한 뒤 서버를 재시작하세요.",
  "See docs/{}.": "docs/{0} 문서를 참고하세요.",
  "The server reaches no majority of the owners of {} of consistent namespaces, so it rejects requests for their keys.":
    "일관성 네임스페이스의 {0}에서 담당 노드의 과반수에 연결할 수 없어, 이 서버가 해당 키의 요청을 거부합니다.",
  "Bring back the servers that are down, or repair the network.":
    "내려간 서버를 다시 시작하거나 네트워크를 복구하세요.",
  "Only if they are gone for good, see {}.": "되살릴 수 없을 때만 {0} 문서를 따르세요.",
  "Keep all other servers running until it has caught up.": "이 서버가 따라잡을 때까지 다른 서버를 멈추지 마세요.",
  "The server has lost its disk, and cannot vote in {} of consistent namespaces yet.":
    "서버가 디스크를 잃어 일관성 네임스페이스의 {0}에서 아직 투표할 수 없습니다.",
  "The server is copying {} of consistent namespaces.": "서버가 일관성 네임스페이스의 {0}를 복사하는 중입니다.",
  "The server is {} log entries behind in {} of consistent namespaces.":
    "서버가 일관성 네임스페이스의 {1}에서 로그 항목 {0}개만큼 뒤처져 있습니다.",
  "The keys of consistent {} have only {}, so the failure of one server makes them unavailable.":
    "일관성 {0}의 키는 {1}에만 있어, 서버 하나에 장애가 나면 사용할 수 없습니다.",
  "Use at least three machines ({}), and n=3 or more ({}).":
    "장비를 세 대 이상 쓰고({0}) n을 3 이상으로 설정하세요({1}).",
  "One more failure would leave {} of consistent {} without a majority.":
    "장애가 하나 더 나면 일관성 {1}의 {0}에서 과반수가 깨집니다.",
  "Do not stop another server until then.": "그때까지 다른 서버를 멈추지 마세요.",

  // Disks, clocks and open files
  "Free space on that file system, enlarge it, delete keys, or add servers ({}).":
    "파일 시스템의 공간을 비우거나 늘리세요. 키를 삭제하거나 서버를 추가해도 됩니다({0}).",
  "The server found damaged data {}, and kept it last as {}.":
    "서버가 손상된 데이터를 {0} 발견했고, 마지막 것은 {1}에 보관했습니다.",
  "Check the disk and the memory (smartctl, kernel log).": "디스크와 메모리를 점검하세요(smartctl, 커널 로그).",
  "Then delete the data.corrupt-* directories in its data directory.":
    "그런 다음 데이터 디렉터리의 data.corrupt-* 디렉터리를 삭제하세요.",
  "The disk is {} % full, with {} left.": "디스크 사용률은 {0}%이고 남은 공간은 {1}입니다.",
  "A commit did not fit, so the server stores nothing, not even deletions.":
    "커밋할 공간이 없어 서버가 삭제를 포함해 아무것도 저장하지 못합니다.",
  "The server rejects new values (node.disk_used_percent_max is {}).":
    "서버가 새 값을 거부합니다(node.disk_used_percent_max: {0}).",
  "The server will reject new values above {} %.": "{0}%를 넘으면 서버가 새 값을 거부합니다.",
  "Correct that machine's clock and keep it synchronised with NTP ({}).":
    "그 장비의 시계를 맞추고 NTP로 동기화하세요({0}).",
  "The clocks of most servers are {} the clock of this machine.": "대다수 서버의 시계가 이 장비보다 {0}.",
  "Find out which side is right.": "어느 쪽이 맞는지 확인하세요.",
  "Keys expire by the servers' clocks.": "키는 서버의 시계를 기준으로 만료됩니다.",
  "The server's clock is {} the clocks of the other servers.": "이 서버의 시계가 다른 서버보다 {0}.",
  "It depends on them for its time.": "그래서 이 서버는 다른 서버의 시간에 의존합니다.",
  "Clocks may differ by {} ({}).": "시계는 {0}까지 차이 나도 됩니다({1}).",
  "The server's clock was set back, and its timestamps are still {} ahead.":
    "서버의 시계를 되돌렸지만 타임스탬프는 아직 {0} 앞서 있습니다.",
  "Until then, a ring change cannot finish.": "그때까지는 링 변경이 끝나지 않습니다.",
  "Writes that failed while the clock was wrong can take effect then.":
    "시계가 틀린 동안 실패한 쓰기가 그때 반영될 수 있습니다.",
  "Wait, or refill the server from the others ({}).": "기다리거나 다른 서버에서 데이터를 다시 채우세요({0}).",
  "Raise the hard limit ({}) and restart the server, or lower {} and {}.":
    "하드 한도(ulimit -Hn, systemd의 LimitNOFILE=, Docker의 --ulimit nofile=)를 높이고 재시작하거나 {1}, {2} 설정을 낮추세요.",
  "The server has {} files and connections open, and may open {}.":
    "서버가 파일과 연결을 {0}개 열고 있으며 한도는 {1}개입니다.",
  "The server may open only {} files, so it accepts fewer connections than its settings allow.":
    "서버가 파일을 {0}개만 열 수 있어 설정보다 적은 수의 연결만 받습니다.",
  "A node's indexes and Merkle trees take {} of its memory budget of {}.":
    "노드의 메모리 예산 {1} 가운데 인덱스와 머클 트리가 차지하는 양은 {0}입니다.",
  "They grow with the data and with the number of different lifetimes, so the process can exceed its budget.":
    "이들은 데이터가 많고 수명이 다양할수록 커지므로 프로세스가 예산을 넘을 수 있습니다.",
  "Raise node.memory_bytes, or add servers ({}).": "node.memory_bytes를 높이거나 서버를 추가하세요({0}).",
  "The server takes {} of memory, which is over 1.5 times its budget of {}.":
    "서버가 메모리를 {0} 사용하고 있어 예산({1})의 1.5배를 넘습니다.",
  "The largest measured part is {}, with {}.": "측정된 부분 중에서는 {0}({1})의 비중이 가장 큽니다.",
  "The Merkle trees are smaller if the keys are in fewer namespaces and have similar lifetimes.":
    "키를 더 적은 네임스페이스에 두고 수명을 비슷하게 하면 머클 트리가 작아집니다.",
  "The server has disconnected {} that held the memory of clients' buffers.":
    "서버가 클라이언트 버퍼의 메모리를 붙잡고 있던 {0}의 연결을 끊었습니다.",
  "The last one held {}, and was disconnected {} ago.":
    "마지막 클라이언트는 {0}만큼 차지하고 있었으며 {1} 전에 연결이 끊겼습니다.",
  "It had the name {} and the address {}.": "그 클라이언트의 이름은 {0}, 주소는 {1}입니다.",
  "It had no name, and the address {}.": "그 클라이언트는 이름이 없으며 주소는 {0}입니다.",
  "`moim doctor` names it to a user who may run CLIENT LIST.":
    "CLIENT LIST 권한이 있는 사용자로 `moim doctor`를 실행하면 어느 클라이언트인지 알 수 있습니다.",
  "Find out why that client stops reading or sending.": "그 클라이언트가 읽기나 보내기를 멈춘 이유를 확인하세요.",
  "If it is only slow, raise node.memory_bytes.": "단지 느린 것이라면 node.memory_bytes를 높이세요.",
  "Writes wait for compaction {} % of the time.": "쓰기가 전체 시간의 {0} % 동안 컴팩션을 기다립니다.",
  "This is normal during an import or a refill.": "데이터를 가져오거나 다시 채우는 동안에는 정상입니다.",
  "If it lasts, use a faster disk, raise node.memory_bytes, or add servers.":
    "계속되면 더 빠른 디스크를 쓰거나, node.memory_bytes를 높이거나, 서버를 추가하세요.",
  "A node runs on one core, and is busy {} % of the time.": "노드는 코어 하나에서 실행되며 사용률이 {0} %입니다.",
  "The server uses only {} of its {} cores.": "서버는 코어 {1}개 중 {0}개만 사용합니다.",
  "If the other servers are less busy, run {} and spread the clients over all servers.":
    "다른 서버가 더 한가하다면 {0} 명령을 실행하고 클라이언트를 모든 서버에 분산하세요.",
  "Otherwise restart each server with node.shards = {} ({}).":
    "그렇지 않다면 node.shards = {0} 설정으로 각 서버를 다시 시작하세요({1}).",

  // Servers and their addresses
  "A server answers at the address of node {}, but has no peer connection to this node.":
    "{0} 노드의 주소에서 서버가 응답하지만 이 노드와 피어 연결이 없습니다.",
  "It was not sent the password, so it was not checked.": "비밀번호를 보내지 않았으므로 그 서버는 진단하지 못했습니다.",
  "It was not checked.": "이 노드는 진단하지 못했습니다.",
  "Node {} is connected to its peers, but sent no report: {}.":
    "{0} 노드가 다른 노드와 연결되어 있지만 상태를 보고하지 않았습니다: {1}.",
  "If this lasts, run `moim doctor` and read that server's log.":
    "계속되면 `moim doctor`를 실행하고 그 서버의 로그를 확인하세요.",
  "Node {} is connected to its peers, but does not answer at its advertised HTTP address: {}.":
    "{0} 노드가 다른 노드와 연결되어 있지만 공개한 HTTP 주소에서는 응답하지 않습니다: {1}.",
  "Node {} answers at the HTTP address that node {} advertises.":
    "{1} 노드가 공개한 HTTP 주소에서 {0} 노드가 응답합니다.",
  "Node {} answers neither its peers nor HTTP requests: {}.":
    "{0} 노드가 다른 노드에도 HTTP 요청에도 응답하지 않습니다: {1}.",
  "Start the server, or restart it if it hangs.": "서버를 시작하세요. 멈춰 있다면 재시작하세요.",
  "If it is gone for good, run {}, and then the same command without --dry-run.":
    "되살릴 수 없다면 {0} 명령을 실행한 뒤 --dry-run을 빼고 다시 실행하세요.",
  "Check {} and {} on that server, and any firewall in between.":
    "그 서버의 {0}, {1} 설정과 중간의 방화벽을 확인하세요.",
  "Keep all other servers running until the refill ends.": "다시 채우기가 끝날 때까지 다른 서버를 멈추지 마세요.",
  "The refill may be waiting for a server that is down.": "다시 채우기가 내려간 서버를 기다리고 있을 수 있습니다.",
  "Start that server, or remove it if it is gone for good ({}).":
    "그 서버를 시작하고, 되살릴 수 없다면 제거하세요({0}).",
  "The server has restarted {} times in the last hour, and its last run ended in a crash.":
    "서버가 최근 한 시간 동안 {0}번 재시작했으며, 직전 실행은 비정상 종료되었습니다.",
  "Look in its log and the kernel's log for the cause, such as a lack of memory.":
    "서버의 로그와 커널 로그에서 메모리 부족 같은 원인을 찾으세요.",
  "A clean restart ends this warning.": "정상적으로 재시작하면 이 경고는 사라집니다.",
  "The server has halted, and will not recover by itself: {}.": "서버가 정지했으며 스스로 복구되지 않습니다: {0}.",
  "Read its log, remove the cause, and restart it.": "로그에서 원인을 찾아 해결한 뒤 재시작하세요.",
  "If the disk is broken, replace it like a lost disk ({}).":
    "디스크가 고장 났다면 디스크를 잃었을 때의 절차대로 교체하세요({0}).",
  "Namespace {} is a cache without a size limit, and can lose keys in a fault.":
    "네임스페이스 {0}은(는) 크기 제한이 없는 캐시이며, 장애가 나면 키를 잃을 수 있습니다.",
  "The loss of one data centre can take all copies of {}.":
    "데이터 센터 하나를 잃으면 {0}의 복제본을 모두 잃을 수 있습니다.",
  "If that is not intended, run {}.": "의도한 것이 아니라면 {0} 명령을 실행하세요.",
  "Set its max_bytes, or run {}.": "max_bytes를 설정하거나 {0} 명령을 실행하세요.",
  "Check its volume and the kernel's log, and keep all other servers running.":
    "볼륨과 커널 로그를 확인하고, 다른 서버는 모두 켜 두세요.",
  "The server is not ready: {}.": "서버가 준비되지 않았습니다: {0}.",
  "It serves clients meanwhile.": "그동안에도 클라이언트의 요청은 처리합니다.",
  "Resolve the other findings first.": "다른 진단 결과를 먼저 해결하세요.",
  "If none explains it, read the server's log.": "그래도 원인을 알 수 없으면 서버의 로그를 확인하세요.",
  "The server has lost its data, and reaches no member that has the cluster record.":
    "서버가 데이터를 잃었고, 클러스터 레코드를 가진 노드에 연결할 수 없습니다.",
  "It does not found a new cluster.": "새 클러스터를 만들지는 않습니다.",
  "Start a server that still has its data.": "데이터가 남아 있는 서버를 시작하세요.",
  "If there is none, start a new cluster with empty directories and restore a backup ({}).":
    "그런 서버가 없다면 빈 디렉터리로 새 클러스터를 만들고 백업을 복원하세요({0}).",
  "The server does not serve {} in at least one namespace.":
    "서버가 하나 이상의 네임스페이스에서 {0}의 요청을 처리하지 않습니다.",
  "It has lost data there, and too few other owners are intact, so an acknowledged write may be gone.":
    "그곳의 데이터를 잃었고 온전한 담당 노드도 부족해, 응답받은 쓰기가 사라졌을 수 있습니다.",
  "Run `moim cluster recover --dry-run`.": "`moim cluster recover --dry-run`을 실행하세요.",
  "A recovery accepts the loss and continues with the data that is left ({}).":
    "복구하면 유실을 받아들이고 남은 데이터로 계속합니다({0}).",
  "This machine cannot connect to the advertised {} address {}: {}.":
    "이 장비에서 공개된 {0} 주소({1})에 연결할 수 없습니다: {2}.",
  "Other machines cannot use the advertised {} address {}.": "공개된 {0} 주소({1})는 다른 장비에서 쓸 수 없습니다.",
  "These servers have this cluster's secret and keep connecting, but belong to another cluster: {}.":
    "다음 서버는 이 클러스터의 시크릿으로 계속 접속하지만 다른 클러스터에 속해 있습니다: {0}.",
  "The two clusters share no data.": "두 클러스터는 데이터를 공유하지 않습니다.",
  "Check the data volumes, node.found and node.join on both sides.":
    "양쪽의 데이터 볼륨과 node.found, node.join을 확인하세요.",
  "A server needs an empty data directory to join another cluster.":
    "다른 클러스터에 합류하려면 데이터 디렉터리가 비어 있어야 합니다.",
  "The network is split.": "네트워크가 분단되었습니다.",
  "These sides run, but have no peer connection to each other: {}.":
    "다음 분단 영역은 동작하지만 서로 피어 연결이 없습니다: {0}.",
  "Repair the network, and keep all servers running until then.":
    "네트워크를 복구하세요. 그때까지 어떤 서버도 멈추지 마세요.",
  "The server runs, but has no peer connection to {}.": "서버는 동작하지만 다음 서버와 피어 연결이 없습니다: {0}.",
  "Its advertised peer address is {}.": "이 서버가 공개한 피어 주소는 {0}입니다.",
  "All servers need the same secret.": "모든 서버의 시크릿이 같아야 합니다.",
  "The server's log says why a peer was rejected.": "연결을 거부한 이유는 서버의 로그에 있습니다.",
  "If links open and then fall silent, check that the whole path allows the servers' MTU.":
    "연결된 뒤에 응답이 끊긴다면 경로 전체가 서버의 MTU를 허용하는지 확인하세요.",

  // Slow, failing and different servers
  "The server's disk takes {} for a commit.": "이 서버의 디스크는 커밋 한 번에 {0} 걸립니다.",
  "The fastest other server takes {}.": "가장 빠른 다른 서버는 {0} 걸립니다.",
  "Check its volume, the kernel's log, and other programs that use the disk ({}).":
    "볼륨과 커널 로그, 그리고 같은 디스크를 쓰는 다른 프로그램을 확인하세요({0}).",
  "Pings between this server and its peers often take {}.": "이 서버와 다른 서버 사이의 핑이 자주 {0} 걸립니다.",
  "Pings often take {} between all or most of these servers: {}.":
    "다음 서버 전부 또는 대부분 사이에서 핑이 자주 {0} 걸립니다: {1}.",
  "Check the network for lost packets, the CPU, and {} for slow commands ({}).":
    "네트워크의 패킷 손실과 CPU를 점검하고, {0} 명령으로 느린 명령을 찾으세요({1}).",
  "The server is at its limit of connections, or has just rejected a client there: {}.":
    "서버의 연결 수가 한도에 도달했거나, 방금 그 한도 때문에 클라이언트를 거부했습니다: {0}.",
  "Close the connections of the client that leaks them, or raise that setting ({}).":
    "연결을 닫지 않는 클라이언트의 연결을 끊거나 이 설정을 높이세요({0}).",
  "The server has failed {} % of its requests in the last ten seconds.":
    "최근 10초 동안 이 서버에서 요청의 {0} %가 실패했습니다.",
  "Run {}, and read the log for the cause ({}).": "{0} 명령을 실행하고 로그에서 원인을 찾으세요({1}).",
  "The servers differ in {}: {}.": "서버마다 {0} 설정이 다릅니다: {1}.",
  "If that is not intended, give all servers the same value, and restart them one at a time.":
    "의도한 것이 아니라면 모든 서버에 같은 값을 설정하고 한 대씩 재시작하세요.",
};

/** The texts in the gaps of sentences, and reasons that are shown alone. */
export const PHRASES = {
  // Why a node is not ready
  "shard {#}: {}": "샤드 {0}: {1}",
  "{}; {}": "{0}. {1}",
  "this node reaches only {#} of {#} members, including itself, which is too few for reads and writes":
    "노드 {1}개 중 자신을 포함해 {0}개에만 연결되어 읽고 쓸 수 없습니다",
  "no answer from {}": "응답이 없는 주소는 {0}입니다",
  "start them or check the network, or if they have moved, put their new addresses into node.found":
    "그 서버를 시작하거나 네트워크를 확인하세요. 주소가 바뀌었다면 node.found에 새 주소를 넣으세요",
  "this node has left the cluster or was removed from it": "이 노드는 클러스터에서 제외되었습니다",
  "this node's clock is {} the clocks of most members, which is more than cluster.max_clock_skew_ms allows":
    "이 노드의 시계가 대다수 노드보다 {0}. cluster.max_clock_skew_ms의 허용 범위를 넘습니다",
  "correct the clock": "시계를 맞추세요",
  "{#} of {#} founding members have met": "최초 구성 노드 {1}개 중 {0}개가 연결되었습니다",
  "waiting for them to agree": "노드들의 합의를 기다리는 중입니다",
  "if this takes more than a few seconds, check that each reaches all others and has the same --found":
    "몇 초 넘게 걸리면 모든 서버가 서로 연결되는지, --found가 같은지 확인하세요",
  "start the others, or check --found on each": "나머지를 시작하거나 각 서버의 --found를 확인하세요",
  "a member of an existing cluster has connected, so this server does not found a new one":
    "기존 클러스터의 노드가 접속했으므로 이 서버는 새 클러스터를 만들지 않습니다",
  "check that its data volume is mounted, or replace node.found with node.join":
    "데이터 볼륨이 마운트되었는지 확인하거나 node.found 대신 node.join을 쓰세요",
  "to found a new cluster, stop the servers of the old one": "새 클러스터를 만들려면 기존 클러스터의 서버를 멈추세요",
  "this server has founded a cluster alone, but is meant to be in another one":
    "이 서버는 혼자 클러스터를 만들었지만, 다른 클러스터에 속해야 합니다",
  "mount its data volume, or start it with node.join and an empty data directory":
    "데이터 볼륨을 마운트하거나, node.join과 빈 데이터 디렉터리로 시작하세요",
  "to keep its data instead, see its log": "이 서버의 데이터를 유지하려면 로그를 보세요",
  "refilling from other replicas after data loss: {#} of {#} partitions done":
    "잃은 데이터를 다른 복제본에서 채우는 중입니다(파티션 {1}개 중 {0}개 완료)",
  "starting: waiting for {#} {} to confirm that this node's data is current":
    "데이터가 최신인지 노드 {0}개의 확인을 기다리는 중입니다",
  "joining the cluster at node.join (--join)": "node.join(--join)의 클러스터에 합류하는 중입니다",
  "if this takes more than a few seconds, this node's log gives the reason":
    "몇 초 넘게 걸리면 이 노드의 로그에서 이유를 확인하세요",
  "catching up after data loss: the other members have not returned this node's vote yet":
    "데이터 유실 후 따라잡는 중: 다른 멤버들이 이 노드의 투표권을 아직 돌려주지 않았습니다",
  "catching up in consistent namespaces: this node cannot vote in {} yet":
    "일관성 네임스페이스를 따라잡는 중이어서 {0}에서 아직 투표할 수 없습니다",
  "this node is stopping": "이 노드가 종료하는 중입니다",
  "shard {#} of this server is not running, or is overloaded":
    "이 서버의 {0}번 샤드가 동작하지 않거나 과부하 상태입니다",
  "it gives no reason": "이유는 알 수 없습니다",

  // Why a ring change waits
  "there is no majority: {#} of {#} members can vote, and {#} are needed (missing: {})":
    "노드 {1}개 중 {0}개만 투표할 수 있어 과반수인 {2}개에 못 미칩니다(빠진 노드: {3})",
  "{} is down: start it, or if it is gone for good, run {}":
    "{0} 노드가 내려가 있습니다. 다시 시작하고, 되살릴 수 없다면 {1} 명령을 실행하세요",
  "the disk of {} is full: free space on it, add a server ({}), or run {}":
    "{0} 노드의 디스크가 가득 찼습니다. 공간을 비우거나 서버를 추가하거나({1}) {2} 명령을 실행하세요",
  "{} is refilling after data loss: the change continues when the refill is done (see {})":
    "{0} 노드가 잃은 데이터를 다시 채우는 중입니다. 끝나면 변경이 계속됩니다({1} 참고)",
  "the members have not agreed on the change: if this lasts, run {}, or withdraw the change with {}":
    "노드들이 아직 변경에 합의하지 않았습니다. 계속되면 {0} 명령을 실행하거나 {1} 명령으로 취소하세요",
  "the members have not agreed on the change (no vote in time from {}): check the disks and the load there with {}, or withdraw the change with {}":
    "노드들이 아직 변경에 합의하지 않았습니다(제때 투표하지 않은 노드: {0}). {1} 명령으로 그 노드의 디스크와 부하를 점검하거나 {2} 명령으로 취소하세요",
  "all data has moved, but the members have not agreed to end the change: if this lasts, run {}":
    "데이터는 모두 옮겼지만 노드들이 아직 변경 종료에 합의하지 않았습니다. 계속되면 {0} 명령을 실행하세요",
  "no data has moved for over {} (unfinished: {}): run {} to check disks, clocks and links, or run {}":
    "{0} 넘게 데이터가 이동하지 않았습니다(미완료: {1}). {2} 명령으로 디스크, 시계, 연결을 점검하거나 {3} 명령을 실행하세요",
  "it makes no progress": "진행되지 않습니다",

  // Why a server or a replica does not answer
  unreachable: "연결할 수 없음",
  "no answer in {#} ms": "{0} ms 동안 응답 없음",
  "not ready": "준비 안 됨",
  overloaded: "과부하",
  "its disk failed": "디스크 오류",
  "lacks the namespace or has a different policy for it": "네임스페이스가 없거나 설정이 다름",
  "the request timed out": "요청 시간이 초과되었습니다",
  "Connection refused": "연결이 거부되었습니다",
  "Connection reset by peer": "연결이 끊어졌습니다",
  "No route to host": "호스트로 가는 경로가 없습니다",
  "{} (os error {#})": "{0}",
  "node {} has taken its address": "{0} 노드가 그 주소를 쓰고 있습니다",
  "it answered with status {#}": "응답 상태가 {0}입니다",
  "its answer is not valid": "응답이 올바르지 않습니다",
  "the node's server has sent no history": "이 노드의 서버가 기록을 보내지 않았습니다",

  // The parts of a server's memory
  "the cached values": "캐시된 값",
  "the storage engine": "스토리지 엔진",
  "the writes that wait for the disk": "디스크를 기다리는 쓰기",
  "the write retries": "쓰기 재시도",
  "the buffers of clients": "클라이언트 버퍼",
  "the messages for peers": "피어에게 보낼 메시지",
  "the Merkle trees": "머클 트리",
  // Why a request of the page is rejected. The gap of a name includes its quotes, so no name is translated.
  "namespace {} does not exist": "{0} 네임스페이스가 없습니다",
  "GET /v1/namespaces or {} lists the namespaces": "GET /v1/namespaces나 {0} 명령으로 목록을 볼 수 있습니다",
  "user {} lacks the rule {}": "{0} 사용자에게 {1} 규칙이 없습니다",
  "user {} lacks access to namespace {}": "{0} 사용자는 {1} 네임스페이스에 접근할 수 없습니다",
  "user {} lacks access to this key": "{0} 사용자는 이 키에 접근할 수 없습니다",
  "the name or password is wrong, or the user is off": "이름이나 비밀번호가 틀렸거나 비활성화된 사용자입니다",
  "{#} reports are in progress, which is the limit": "진행 중인 보고 요청이 한도인 {0}개에 이르렀습니다",
  "{#} key listings, batches and reads of large collections are in progress, which is the limit":
    "진행 중인 키 목록 조회, 배치, 큰 컬렉션 읽기가 한도인 {0}개에 이르렀습니다",
  "retry later": "잠시 후 다시 시도하세요",

  // Names, counts and times
  "expired on {}": "{0}에 만료되었습니다",
  "expires on {}": "{0}에 만료됩니다",
  "is not valid before {}": "{0}부터 유효합니다",
  "{} ahead of": "{0} 빠릅니다",
  "{} behind": "{0} 느립니다",
  "{} and {#} more": "{0} 외 {1}개",
  "namespace {}": "네임스페이스 {0}",
  "namespaces {}": "네임스페이스 {0}",
  "The servers": "서버",
  "The servers of data centre {}": "{0} 데이터 센터의 서버",
  "{} is set on {}": "{1}의 값은 {0}",
  "{} (protocol {}) on {}": "{2}의 버전은 {0}(프로토콜 {1})",
  "node {} at {}, {}": "{0}({1}), {2}",
  "node {} at {}": "{0}({1})",
  "copy of consistent groups": "일관성 그룹 복사",
  "transfer of large collections": "큰 컬렉션 전송",
  "comparison with node {}": "{0} 노드와의 비교",
  "handoff to node {}": "{0} 노드로의 힌트 전달",
  refill: "다시 채우기",
  repair: "복구",
  sweep: "정리",
  "1 partition": "파티션 1개",
  "{#} partitions": "파티션 {0}개",
  "1 owner": "담당 노드 1개",
  "{#} owners": "담당 노드 {0}개",
  "1 group": "그룹 1개",
  "{#} groups": "그룹 {0}개",
  "1 collection": "컬렉션 1개",
  "{#} collections": "컬렉션 {0}개",
  "1 object": "객체 1개",
  "{#} objects": "객체 {0}개",
  "1 client": "클라이언트 1개",
  "{#} clients": "클라이언트 {0}개",
  "1 time": "1번",
  "{#} times": "{0}번",
  "{#} s": "{0}초",
  "{#}s": "{0}초",
  "{#}m": "{0}분",
  "{#}h": "{0}시간",
  "{#}d": "{0}일",
  "{#}m {#}s": "{0}분 {1}초",
  "{#}h {#}m": "{0}시간 {1}분",
  "{#}d {#}h": "{0}일 {1}시간",
};
