<?php

declare(strict_types=1);

namespace Spillgate\Tests;

/** Each process makes three checks at a dead node. Its log shows whether it knows of the outage already. */
final class MemoryTest extends TestCase
{
    private string $temporary;
    private string $folder;
    private string $url;

    protected function setUp(): void
    {
        parent::setUp();
        $this->temporary = Server::file('') . '.d';
        $this->folder = "$this->temporary/spillgate-php-" . posix_geteuid();
        $this->url = (new Server())->url;
        mkdir($this->temporary);
    }

    public function testProcessesShareFilesWithAndWithoutTheExtensionPosix(): void
    {
        self::assertSame([2, 0], [$this->loggedLines(), $this->loggedLines('-dextension=posix')]);
    }

    public function testACorruptFileCountsAsEmptyAndIsMended(): void
    {
        $this->loggedLines();

        foreach (['', "\xff\0{", str_repeat('9', 5000)] as $text) {
            array_map(fn ($path) => file_put_contents($path, $text), glob("$this->folder/*"));
            self::assertSame([2, 0], [$this->loggedLines(), $this->loggedLines()]);
        }
    }

    public function testALinkIsNotFollowed(): void
    {
        $this->loggedLines();
        rename($this->folder, "$this->temporary/elsewhere");
        symlink("$this->temporary/elsewhere", $this->folder);

        $this->assertFilesAreNotUsed();
    }

    public function testAFolderThatOthersCanWriteIsNotUsed(): void
    {
        $this->loggedLines();
        chmod($this->folder, 0770);

        $this->assertFilesAreNotUsed();
    }

    public function testAnotherUsersFolderIsNotUsed(): void
    {
        $this->loggedLines();
        // Only root could give the folder away, so the process takes itself for another user.
        $other = posix_geteuid() + 1;
        $renamed = "$this->temporary/spillgate-php-$other";
        rename($this->folder, $renamed);
        $this->folder = $renamed;

        $this->assertFilesAreNotUsed(code: "function posix_geteuid() { return $other; }");
    }

    public function testOpenBasedirCausesNoWarning(): void
    {
        $this->loggedLines();

        $this->assertFilesAreNotUsed('-dopen_basedir=' . getenv('APPLICATIONS'));
    }

    private function assertFilesAreNotUsed(string $setting = '-n', string $code = ''): void
    {
        $contents = fn () => array_map('file_get_contents', glob("$this->folder/*"));
        $before = $contents();

        self::assertSame([2, 2], [$this->loggedLines($setting, $code), $this->loggedLines($setting, $code)]);
        self::assertSame($before, $contents());
    }

    private function loggedLines(string $setting = '-n', string $code = ''): int
    {
        $log = Server::file('');
        $code .= "foreach ([1, 2, 3] as \$key) echo (new Spillgate\Client('$this->url'))->check('api', \$key)->reason;";

        $output = self::php($code, "-dsys_temp_dir=$this->temporary", "-derror_log=$log", $setting);

        self::assertSame(str_repeat('unavailable', 3), $output);
        return count(file($log));
    }
}
