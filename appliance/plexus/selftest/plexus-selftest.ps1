# Tries saves, locks, permissions and names on a Plexus share, and writes a report.
# It changes only a new directory in the share, which it removes, and it sends nothing.
# Exit status: 0 if no check has failed, 1 if one has, 2 if the checks could not start.
# Windows PowerShell 5.1 must be able to run this file, so it is ASCII and uses no newer syntax.
param([string]$Share, [string]$Report = "plexus-selftest-$(Get-Date -Format yyyyMMdd-HHmmss).txt")
$ErrorActionPreference = 'Stop'
$onWindows = [Environment]::OSVersion.Platform -eq 'Win32NT'
$counts = @{ PASS = 0; FAIL = 0; SKIP = 0 }

try {
    if (-not $Share) { throw 'usage: plexus-selftest.ps1 \\SERVER\SHARE [REPORT]' }
    $Share = (Resolve-Path -LiteralPath $Share).ProviderPath
    $Report = $ExecutionContext.SessionState.Path.GetUnresolvedProviderPathFromPSPath($Report)
    [IO.File]::Open($Report, 'CreateNew').Dispose()
    $work = [IO.Path]::Combine($Share, 'plexus-selftest.' + [Guid]::NewGuid().ToString('N'))
    $null = [IO.Directory]::CreateDirectory($work)
} catch {
    [Console]::Error.WriteLine("plexus-selftest: $($_.Exception.GetBaseException().Message)")
    exit 2
}

function Say($line) { Write-Host $line; [IO.File]::AppendAllText($Report, $line + [Environment]::NewLine) }
function At($name) { [IO.Path]::Combine($directory, $name) }
function Put($name, $text) { [IO.File]::WriteAllText((At $name), $text) }
function Same($got, $expected) { if (-not "$got".Equals("$expected")) { throw "expected '$expected', got '$got'" } }
function Holds($name, $text) { Same ([IO.File]::ReadAllText((At $name))) $text }
function Listed { [IO.Directory]::GetFileSystemEntries($directory) | ForEach-Object { [IO.Path]::GetFileName($_) } }
function Digest([byte[]]$bytes) { [Convert]::ToBase64String([Security.Cryptography.SHA256]::Create().ComputeHash($bytes)) }
function Skip($reason) { throw [OperationCanceledException]::new($reason) }
function NeedsWindows { if (-not $onWindows) { Skip 'needs Windows' } }
function Entries($name) { (Get-Acl -LiteralPath (At $name)).GetAccessRules($true, $true, [Security.Principal.SecurityIdentifier]) }
function EditAcl { $output = & icacls.exe @args; if ($LASTEXITCODE -ne 0) { throw "icacls: error ${LASTEXITCODE}: $output" } }

# The stream is closed when the check ends, at the latest.
function OpenFile($name, $mode, $access, $sharing) {
    $stream = [IO.File]::Open((At $name), [IO.FileMode]$mode, [IO.FileAccess]$access, [IO.FileShare]$sharing)
    $null = $streams.Add($stream)
    $stream
}

function Refused($what, [scriptblock]$attempt) {
    try { $null = & $attempt } catch [IO.IOException], [UnauthorizedAccessException] { return }
    throw "$what was not refused"
}

# Runs a check with an empty directory. Its first error fails it.
function Check($title, [scriptblock]$body) {
    $directory = [IO.Path]::Combine($work, [string]($counts.PASS + $counts.FAIL + $counts.SKIP))
    $streams = [Collections.ArrayList]::new()
    $result = 'PASS'
    try {
        $null = [IO.Directory]::CreateDirectory($directory)
        try { $null = & $body } finally { foreach ($stream in $streams) { $stream.Dispose() } }
    } catch {
        $cause = $_.Exception.GetBaseException()
        $result = if ($cause -is [OperationCanceledException]) { 'SKIP' } else { 'FAIL' }
        $title += ': ' + ($cause.Message -replace '\s+', ' ')
    }
    $counts[$result] += 1
    Say "$result $title"
}

function TryName($escaped) {
    $name = [regex]::Unescape($escaped)
    Put $name 'text'; Holds $name 'text'; Holds (Listed) 'text'
    Same (Listed).Normalize() $name.Normalize()
    [IO.File]::Delete((At $name)); Same @(Listed).Count 0
}

try {
    Say "Plexus @RELEASE@ selftest (PowerShell $($PSVersionTable.PSVersion)), $([DateTime]::UtcNow.ToString('u'))"
    Say "client: $([Environment]::OSVersion.VersionString)"
    Say "user: $([Environment]::UserDomainName)\$([Environment]::UserName)"
    Say "directory: $Share"

    Check 'saves: write 5 MB, edit in place, copy and compare' {
        $bytes = [byte[]]::new(5123457); [Random]::new().NextBytes($bytes)
        [IO.File]::WriteAllBytes((At 'file'), $bytes)
        $file = OpenFile 'file' Open Write None
        $file.Position = 1048573; $file.Write($bytes, 0, 9); $file.Flush($true); $file.Dispose()
        [Array]::Copy($bytes, 0, $bytes, 1048573, 9)
        [IO.File]::Copy((At 'file'), (At 'copy'))
        Same (Digest ([IO.File]::ReadAllBytes((At 'copy')))) (Digest $bytes)
    }
    Check 'saves: overwrite and append' {
        Put 'file' 'a longer text'; Put 'file' 'one'; [IO.File]::AppendAllText((At 'file'), 'two'); Holds 'file' 'onetwo'
    }
    Check 'saves: two renames beside an owner file, as Office does' {
        Put 'a.docx' 'old'; $owner = OpenFile '~$a.docx' CreateNew Write Read; Put 'new.tmp' 'new'
        [IO.File]::Move((At 'a.docx'), (At 'old.tmp')); [IO.File]::Move((At 'new.tmp'), (At 'a.docx'))
        $owner.Dispose(); [IO.File]::Delete((At 'old.tmp')); [IO.File]::Delete((At '~$a.docx'))
        Holds 'a.docx' 'new'; Same (Listed) 'a.docx'
    }
    Check 'saves: ReplaceFile' {
        Put 'file' 'old'; Put 'new' 'new'; [IO.File]::Replace((At 'new'), (At 'file'), (At 'backup'))
        Holds 'file' 'new'; Holds 'backup' 'old'
    }
    Check 'saves: a copy keeps its time' {
        $time = [DateTime]::new(2001, 2, 3, 4, 5, 6, [DateTimeKind]::Utc)
        Put 'file' 'text'; [IO.File]::SetLastWriteTimeUtc((At 'file'), $time); [IO.File]::Copy((At 'file'), (At 'copy'))
        Same ([IO.File]::GetLastWriteTimeUtc((At 'copy'))) $time
    }
    Check 'saves: a copy keeps a named stream' {
        NeedsWindows
        Put 'file' 'text'; Set-Content -LiteralPath (At 'file') -Stream 'note' -Value 'blue'
        [IO.File]::Copy((At 'file'), (At 'copy')); Same (Get-Content -LiteralPath (At 'copy') -Stream 'note') 'blue'
    }
    Check 'saves: a write sets the archive attribute' {
        NeedsWindows
        Put 'file' 'old'; [IO.File]::SetAttributes((At 'file'), 'Normal'); [IO.File]::AppendAllText((At 'file'), 'new')
        Same ([IO.File]::GetAttributes((At 'file')).HasFlag([IO.FileAttributes]::Archive)) $true
    }

    Check 'locks: a lock file is created once' {
        Put 'lock' 'first'; Refused 'a second creation' { OpenFile 'lock' CreateNew Write ReadWrite }; Holds 'lock' 'first'
    }
    Check 'locks: an exclusive open' {
        $first = OpenFile 'file' CreateNew ReadWrite None
        Refused 'a second open' { OpenFile 'file' Open ReadWrite None }
        $first.Dispose(); Put 'file' 'text'; Holds 'file' 'text'
    }
    Check 'locks: an open document can be read, but not changed or deleted' {
        NeedsWindows
        OpenFile 'file' CreateNew ReadWrite Read; OpenFile 'file' Open Read ReadWrite
        Refused 'a second writer' { OpenFile 'file' Open Write ReadWrite }
        Refused 'the deletion' { [IO.File]::Delete((At 'file')) }
    }
    Check 'locks: a byte range' {
        NeedsWindows
        Put 'file' ('x' * 100)
        $first = OpenFile 'file' Open ReadWrite ReadWrite; $second = OpenFile 'file' Open ReadWrite ReadWrite
        $first.Lock(0, 10); Refused 'an overlapping lock' { $second.Lock(5, 10) }
        $second.Lock(20, 10); $first.Unlock(0, 10); $second.Lock(5, 10)
    }

    Check 'permissions: a read-only file refuses writes' {
        if (-not $onWindows -and [Environment]::UserName -eq 'root') { Skip 'root can write any file' }
        Put 'file' 'old'; [IO.File]::SetAttributes((At 'file'), 'ReadOnly')
        try { Refused 'the write' { Put 'file' 'new' } } finally { [IO.File]::SetAttributes((At 'file'), 'Normal') }
        Holds 'file' 'old'; Put 'file' 'new'; Holds 'file' 'new'
    }
    Check 'permissions: a new file has its entries in order' {
        NeedsWindows
        Put 'file' 'text'; Same (Get-Acl -LiteralPath (At 'file')).AreAccessRulesCanonical $true
    }
    Check 'permissions: an entry is inherited, and the creator keeps access' {
        NeedsWindows
        # Backup Operators stands in for a colleague.
        EditAcl $directory /grant '*S-1-5-32-551:(OI)(CI)M'
        Put 'file' 'old'; Put 'file' 'new'; Holds 'file' 'new'
        Same @(Entries 'file' | Where-Object { $_.IdentityReference.Value -eq 'S-1-5-32-551' }).Count 1
    }
    Check 'permissions: a deny entry holds until it is removed' {
        NeedsWindows
        Put 'file' 'old'; EditAcl (At 'file') /deny '*S-1-1-0:(WD,AD)'
        try { Refused 'the write' { Put 'file' 'new' } } finally { EditAcl (At 'file') /remove:d '*S-1-1-0' }
        Holds 'file' 'old'; Put 'file' 'new'; Holds 'file' 'new'
    }

    Check 'names: spaces and punctuation' { TryName "Q1 [final] #2 & Ann's 50%.txt" }
    Check 'names: composed accents' { TryName 'M\u00fcller' }
    Check 'names: decomposed accents' { TryName 'Mu\u0308ller' }
    Check 'names: Japanese and emoji' { TryName '\u65e5\u672c\ud83d\udcc1' }
    Check 'names: 120 characters' { TryName ('n' * 120) }
    Check 'names: a dotless i is not an i' {
        Put 'kir' 'one'; Put "k$([char]0x131)r" 'two'; Holds 'kir' 'one'; Same @(Listed).Count 2
    }
    Check 'names: case is ignored, and can be changed' {
        NeedsWindows
        Put 'report' 'text'; Holds 'REPORT' 'text'; [IO.File]::Move((At 'report'), (At 'Report')); Same (Listed) 'Report'
    }
    Check 'names: 200 files are listed and matched' {
        1..200 | ForEach-Object { Put "file $_.txt" '' }
        Same @(Listed).Count 200; Same ([IO.Directory]::GetFiles($directory, '*0.txt').Count) 20
    }
} finally {
    Check 'saves: delete a tree' { [IO.Directory]::Delete($work, $true); Same ([IO.Directory]::Exists($work)) $false }
}

Say "$($counts.PASS) passed, $($counts.FAIL) failed, $($counts.SKIP) skipped"
Write-Host "The report is in $Report"
exit [int]($counts.FAIL -gt 0)
